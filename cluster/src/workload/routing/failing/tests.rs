//! Tests which sequences of outcomes make an address count as failing.

use super::*;

/// Plays one step every 2 s, and returns whether the address is failing afterward. Each part of the script has its
/// steps, how often they repeat, and whether the node's own requests pass meanwhile.
///
/// `+` and `!` are a 200 and a 500 on the shop's page, `4` and `5` are a scanner's 404 and 500, `?` is an abandoned
/// request, `u` is an unreached replica, `s` is a 500 on a new path each time, and `.` is no request. `/` is a
/// 200 on the front page, and `f` is a 200 on a new file.
///
/// `h` is a hang on a new path each time, `H` is a 200 on such a path, `x` is a connection that is closed
/// immediately on such a path, and `d` is a hang on a new file. `q` is a hang on one path with a new query.
///
/// `e` is a 500 on a new path of the endpoint that `H` uses, and `r` is a 500 that repeats one such path. `P` and `p`
/// are a 200 and a 500 on a script with a new query. `t` is a truncated response. `w` is a request that has been
/// waiting for 20 s, and `l` is a late 204 from a script.
fn is_failing(script: &[(&str, usize, bool)]) -> bool {
    let shop = Digest::page("GET", "/cart");
    let probe = Digest::page("GET", "/.env");
    let mut history = AddressHistory::default();
    let mut now = MonotonicTime::ZERO;
    for (part, (steps, times, passes)) in script.iter().enumerate() {
        for (index, step) in steps.repeat(*times).chars().enumerate() {
            let began = now;
            let unseen_page = Digest::page("GET", &format!("/item/{part}-{index}"));
            let script_page = Digest::page("GET", &format!("/index.php?id={part}-{index}"));
            let new_page = Digest::page("GET", &format!("/item/{index}"));
            let new_file = Digest::page("GET", &format!("/{index}.php"));
            let new_query = Digest::page("GET", &format!("/poll?after={index}"));
            now = now.saturating_add(Duration::from_secs(2));
            match step {
                'h' => history.failed(began, now, new_page, FailureSymptom::NoResponse),
                'H' => history.responded(began, now, new_page, 200),
                'x' => history.failed(now, now, new_page, FailureSymptom::NoResponse),
                'd' => history.failed(began, now, new_file, FailureSymptom::NoResponse),
                'f' => history.responded(began, now, new_file, 200),
                'q' => history.failed(began, now, new_query, FailureSymptom::NoResponse),
                '+' => history.responded(now, now, shop, 200),
                '!' => history.responded(now, now, shop, 500),
                '/' => history.responded(now, now, Digest::page("GET", "/"), 200),
                '4' => history.responded(now, now, probe, 404),
                '5' => history.responded(now, now, probe, 500),
                's' => history.responded(now, now, Digest::page("GET", &format!("/admin/{index}")), 500),
                '?' => history.failed(now, now, shop, FailureSymptom::NoResponse),
                'u' => history.failed(now, now, shop, FailureSymptom::Unreached),
                'e' => history.responded(now, now, unseen_page, 500),
                'r' => history.responded(now, now, Digest::page("GET", "/item/9999"), 500),
                'P' => history.responded(now, now, script_page, 200),
                'p' => history.responded(now, now, script_page, 500),
                't' => {
                    history.responded(now, now, shop, 200);
                    history.truncated(now, shop);
                }
                'w' => history.delayed(now),
                'l' => history.responded(MonotonicTime::ZERO, now, script_page, 204),
                _ => {}
            }
            if history.starts_check(now) {
                history.checked(now, *passes);
            }
        }
    }
    history.failing(now).is_some()
}

#[test]
fn lasting_failures_are_reported() {
    for (what, script) in [
        ("every request fails", &[("!", 27, false)][..]),
        ("a page that worked fails, but the front page works", &[("+", 1, true), ("!", 27, true)]),
        ("every request fails from the start, but the check passes", &[("!", 27, true)]),
        ("the same, with few clients", &[("!.........", 8, true)]),
        ("the same, during a scan", &[("!s5", 10, true)]),
        ("a page that worked hangs, but the check passes", &[("+", 1, true), ("...?", 8, true)]),
        ("a page hangs after a last success", &[("???+", 1, true), ("?", 27, true)]),
        ("a page that worked hangs, and the front page is served", &[("+", 1, true), ("?/", 14, true)]),
        ("a page hangs from the start, and the front page is served", &[("?/", 14, true)]),
        ("the same, in bursts", &[("???///", 6, true)]),
        ("the same, while a scanner gets errors", &[("?/5", 10, true)]),
        ("many pages hang, and the front page is served", &[("h/", 16, true)]),
        ("the same, and files are served", &[("hh/hf", 8, true)]),
        ("many pages hang, and only the check passes", &[("h", 28, true)]),
        ("an outage begins during a scan", &[("5", 100, true), ("5", 30, false)]),
        ("half of the requests fail", &[("+!", 15, true)]),
        ("a scanner gets 404 meanwhile", &[("!444", 8, false)]),
        ("clients stop waiting", &[("?", 27, false)]),
        ("one client waits for a replica", &[("u..............", 2, false)]),
        ("the program keeps failing after its host is back", &[("u", 50, false), ("!", 27, false)]),
        ("the program alternates between errors and crashes", &[("!u", 15, false)]),
        ("clients have given up", &[("!", 27, false), (".", 200, false)]),
        ("every page of an endpoint fails once", &[("H", 5, true), ("e", 27, true)]),
        ("the same, and the front page is served", &[("H", 5, true), ("e/", 20, true)]),
        ("every query of a script fails once", &[("P", 5, true), ("p", 27, true)]),
        ("every response is truncated", &[("t", 27, true)]),
        ("clients keep waiting", &[("ww", 1, false), (".", 15, false)]),
        ("the same, and files are served", &[("wf", 9, false)]),
    ] {
        assert!(is_failing(script), "{what}");
    }
}

#[test]
fn noise_and_past_failures_are_not_reported() {
    for (what, script) in [
        ("less than a minute", &[("!", 20, false)][..]),
        ("a few errors on an idle site", &[("!.......", 4, false)]),
        ("one burst", &[("!", 10, false), (".", 30, false)]),
        ("a quarter of the requests", &[("+++!", 50, true)]),
        ("a scanner gets 404", &[("4", 100, false)]),
        ("a scanner provokes errors", &[("+", 1, true), ("5", 100, true)]),
        ("a scanner repeats a file on an idle site", &[("5", 100, true)]),
        ("a scanner tries many paths on an idle site", &[("s", 100, true)]),
        ("long polls between successes", &[("+????????????????????", 10, true)]),
        ("a page no longer hangs", &[("+", 1, true), ("?", 100, true), ("+", 1, true)]),
        ("the errors stop, and the check always passed", &[("!", 100, true), (".", 10, true)]),
        ("clients are served again", &[("!", 100, false), ("+", 8, true)]),
        ("a replica is reached again", &[("u", 100, false), ("+", 1, false)]),
        ("it recovers without clients", &[("!", 100, false), (".", 10, true)]),
        ("a scan continues after a host is back", &[("u", 50, false), ("5s4", 2, true)]),
        ("the first errors after a host is back", &[("u", 50, false), ("5s4", 2, false)]),
        ("a scan continues after a short outage", &[("u", 10, false), ("5s4", 30, true)]),
        ("a scan continues after errors", &[("+", 1, true), ("!", 50, false), ("5s4", 4, true)]),
        ("a scan continues after a hang", &[("+", 1, true), ("?", 50, true), ("5s4", 4, true)]),
        ("a scan continues while clients are served again", &[("+!", 50, false), ("5s+", 4, true)]),
        ("a failover during a scan", &[("5", 100, true), ("u", 8, false)]),
        ("a burst after a recovery", &[("+", 1, true), ("!", 30, false), (".", 40, true), ("!", 6, false)]),
        ("a page that hangs has a quarter of the requests", &[("?///", 50, true)]),
        ("long polls that sometimes return, next to the front page", &[("+?/?/?/?/?/?/?/?/?/?/", 10, true)]),
        ("a page no longer hangs, next to the front page", &[("?/", 50, true), ("+", 1, true)]),
        ("long polls with a cursor in the query", &[("q/", 100, true)]),
        ("long polls with a cursor in the path, which sometimes return", &[("h/h/h/h/h/h/h/h/h/h/H", 10, true)]),
        ("a scanner's connections are closed", &[("x/", 100, true)]),
        ("a scanner's requests for files hang", &[("d/", 100, true)]),
        ("many pages no longer hang", &[("h/", 50, true), ("H", 1, true)]),
        ("no client for a long time", &[("!", 100, false), (".", 460, false)]),
        ("a scanner tries paths that never worked", &[("HP", 5, true), ("s5", 100, true)]),
        ("a client repeats a broken record", &[("H", 5, true), ("r/", 100, true)]),
        ("a few broken records", &[("H", 5, true), ("e....", 9, true)]),
        ("a scanner tries IDs while the endpoint works", &[("HeeeeeeeeeeeeeeH", 10, true)]),
        ("an endpoint works again", &[("H", 5, true), ("e", 100, true), ("H", 1, true)]),
        ("some responses are truncated", &[("t++", 50, true)]),
        ("responses are complete again", &[("t", 100, true), ("+", 8, true)]),
        ("long polls wait, and the check passes", &[("w", 100, true)]),
        ("long polls return, and the check fails", &[("wwwwwwwwwwl", 10, false), ("ww", 1, false)]),
        ("one slow request keeps the program busy", &[("w", 1, false), (".", 40, false)]),
        ("waiting clients are served again", &[("w", 100, false), ("+", 1, false)]),
        ("a hang ends without clients", &[("w", 100, false), (".", 2, true)]),
    ] {
        assert!(!is_failing(script), "{what}");
    }
}
