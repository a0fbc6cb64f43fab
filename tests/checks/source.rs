//! Tests the source parser of the lint rules, which blanks out comments and string literals and marks test code.

use postroad_test_support::source::{Source, blank, test_modules};

#[test]
fn blanks_out_comments_and_string_literals() {
    let text = "let a = \"HashMap\"; // HashMap\n/* x\n/* y */ */let b = r#\"unsafe\"#; let c = '\"'; 'a: loop {}";
    let code = blank(text);
    assert!(!code.contains("HashMap") && !code.contains("unsafe") && !code.contains('y'), "{code}");
    assert!(code.contains("let a = ") && code.contains("let b") && code.contains("'a: loop {}"), "{code}");
    assert_eq!(code.lines().count(), text.lines().count());
}

#[test]
fn distinguishes_test_items_from_other_code() {
    let text = "fn a() {}\n#[cfg(test)]\nmod tests {\n    fn b() {}\n}\nfn c() {}\n#[cfg(test)]\nmod d;\nfn e() {}\n";
    let source = Source::new("cluster/src/x.rs", text, &[]);
    let tests: Vec<usize> = source.lines.iter().filter(|line| line.test).map(|line| line.number).collect();
    assert_eq!(tests, [2, 3, 4, 5, 7, 8]);
    assert_eq!(test_modules("cluster/src/x.rs", text), ["cluster/src/x/d"]);
    assert_eq!(test_modules("cluster/src/lib.rs", text), ["cluster/src/d"]);
}
