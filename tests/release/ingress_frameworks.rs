//! Tests Django under gunicorn, and socket.io, behind the ingress. Both are set up as their own manuals describe.

use std::{
    fs,
    io::Write as _,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_port,
    programs,
    site::{CurlResponse, IngressSite, curl},
    skip::skip,
    workloads::cluster_on,
};

const PYTHON: &str = "/usr/bin/python3";

/// The settings that Django's deployment checklist adds to a new project.
const SETTINGS: &str = "
DEBUG = False
ALLOWED_HOSTS = ['shop.localhost']
SECURE_SSL_REDIRECT = CSRF_COOKIE_SECURE = SESSION_COOKIE_SECURE = True
";

/// The variable `BROKEN` names a view that raises an exception.
const URLS: &str = r"
import os
from django.http import HttpResponse
from django.middleware.csrf import get_token
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
def view(name, answer):
    def run(request):
        assert os.environ.get('BROKEN') != name
        return HttpResponse(answer(request))
    return path(name, csrf_exempt(run) if name == 'upload' else run)
urlpatterns = [
    view('healthz', lambda request: 'ok'),
    view('form', lambda request: request.POST.get('note') or get_token(request)),
    view('upload', lambda request: f'{len(request.body)} bytes'),
]
";

/// Without arguments, this runs the server. Given an address, it polls that server and pauses for longer than a replica
/// may stay unresponsive.
const SOCKET_IO: &str = r"#!/usr/bin/python3
import os, socketio, socketserver, sys, time, wsgiref.simple_server
class Server(socketserver.ThreadingMixIn, wsgiref.simple_server.WSGIServer):
    daemon_threads = True
if sys.argv[1:]:
    client = socketio.Client(reconnection=False)
    client.connect(sys.argv[1], transports=['polling'], wait_timeout=30)
    for number in range(4):
        time.sleep(2.5)
        assert client.call('twice', number, timeout=20) == 2 * number
    os._exit(0)
server = socketio.Server(async_mode='threading')
server.on('twice', lambda session, number: 2 * number)
wsgiref.simple_server.make_server('127.0.0.1', int(os.environ['PORT']), socketio.WSGIApp(server), Server).serve_forever()
";

fn has_modules(modules: &str) -> bool {
    let has_them = Command::new(PYTHON).args(["-c", &format!("import {modules}")]).output();
    let has_them = has_them.is_ok_and(|output| output.status.success());
    if !has_them {
        skip(format!("{PYTHON} is missing {modules}"));
    }
    has_them
}

/// Runs `work` while a client repeatedly requests the form.
fn visited<T>(address: &str, work: impl FnOnce() -> T) -> T {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                curl(&["--ipv4", &format!("{address}/form")]);
            }
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        result
    })
}

#[test]
fn django_works_with_its_security_settings_and_its_bad_versions_are_rolled_back() {
    let Some(gunicorn) = programs::find(&["gunicorn"]).filter(|_| has_modules("django")) else { return };
    let Some(site) = IngressSite::start("trusted_proxies = '127.0.0.2'") else { return };
    let hosts = &site.hosts;
    let port = free_port();
    let mut start = Command::new(PYTHON);
    assert!(
        start.args(["-m", "django", "startproject", "shop"]).current_dir(hosts.path("")).status().unwrap().success()
    );
    let settings = hosts.path("shop/shop/settings.py");
    fs::write(&settings, fs::read_to_string(&settings).unwrap() + SETTINGS).unwrap();
    fs::write(hosts.path("shop/shop/urls.py"), URLS).unwrap();
    let run = format!("{} --bind 127.0.0.1:{port} shop.wsgi", gunicorn[0].display());
    let flags = format!(
        "workload add shop --on ams-1 --mode available --port {port} --health /healthz --prove-after 8 \
         --from ams-1=https://shop.localhost --request-buffer 20M --workdir {}",
        hosts.path("shop").display()
    );
    let added = hosts.command(0, &flags.split(' ').chain(["--run", &run]).collect::<Vec<_>>()).output().unwrap();
    assert!(added.status.success(), "{added:?}");
    hosts.cli(0, "workload wait shop").done();

    let address = format!("https://shop.localhost:{}", site.secure);
    let form = format!("{address}/form");
    let cookies = hosts.path("cookies").display().to_string();
    let page = curl(&["--ipv4", "--http1.1", "--cookie-jar", &cookies, &form]);
    assert!(page.0.contains("\r\nX-Frame-Options: DENY\r\n"), "{page:?}");
    let data = format!("note=seven&csrfmiddlewaretoken={}", page.0.lines().last().unwrap());
    let chunked = ["--ipv4", "--http1.1", "--header", "Transfer-Encoding: chunked", "--referer", &form];
    let posted = curl(&[&chunked[..], &["--cookie", &cookies, "--data", &data, &form]].concat());
    assert!(posted.status() == 200 && posted.0.ends_with("seven"), "{posted:?}");

    // gunicorn has one worker, and the upload lasts for the whole deploy.
    let head =
        "POST /upload HTTP/1.1\r\nHost: shop.localhost\r\nX-Forwarded-Proto: https\r\nContent-Length: 1200000\r\n\r\n";
    let deploy = hosts.begin(0, "workload set shop --env VERSION=2");
    let mut upload = site.send(2, head);
    upload.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
    for _ in 0..150 {
        thread::sleep(Duration::from_millis(100));
        upload.write_all(&[b'x'; 8_000]).unwrap();
    }
    assert!(CurlResponse::read(&mut upload).0.ends_with("1200000 bytes"));
    deploy.end().done();

    for view in ["healthz", "form"] {
        let line = format!("workload set shop --env BROKEN={view} --health-start-period 5");
        let output = visited(&address, || hosts.cli(0, &line));
        assert!(output.exit == 1 && (output.text.contains("500") || output.text.contains("5xx")), "{view}: {output:?}");
        assert_eq!(curl(&["--ipv4", &form]).status(), 200, "{view}");
    }
    hosts.cli(0, "workload stop shop");
}

#[test]
fn socket_io_polling_keeps_its_session_with_two_replicas() {
    let Some(hosts) = Hosts::in_namespaces(3).filter(|_| has_modules("socketio, requests")) else { return };
    let mut hosts = cluster_on(hosts, SOCKET_IO);
    hosts.configure(0, "[workload]\nrun = 'on'\n[http]\nlisten = '127.0.0.1:8080'\n");
    hosts.cli(0, "node reload").done();
    hosts.join_as(1, "fra-1", "node");
    let program = hosts.path("api").display().to_string();
    let flags = "--port 8000 --env PORT=8000 --replicas 2 --on ams-1 --on fra-1 --from ams-1=http://* --prove-after 1";
    hosts.until(0, &format!("workload add chat --run {program} {flags}"), |_| true);
    hosts.cli(0, "workload wait chat").done();
    let polled = hosts.networks().command(0, &program).env_clear().arg("http://127.0.0.1:8080").output().unwrap();
    hosts.cli(0, "workload stop chat");
    assert!(polled.status.success(), "{}", String::from_utf8_lossy(&polled.stderr));
}
