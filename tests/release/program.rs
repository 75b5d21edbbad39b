//! Stands in for Kontiki in `scripts/test-release`: it is small, and needs the same of libstdc++
//! and libgcc.

unsafe extern "C" {
    safe fn catches_exception() -> bool;
}

fn main() {
    assert!(catches_exception());
    assert!(std::panic::catch_unwind(|| std::panic::resume_unwind(Box::new(()))).is_err());
    match std::env::args().nth(2) {
        Some(shell) => println!("# completions for {shell}"),
        None => println!("kontiki 1.2.3 (0123456789ab)"),
    }
}
