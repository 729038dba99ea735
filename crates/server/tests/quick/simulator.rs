//! A few seeds of the simulator. Its own tests and `cargo xtask sim` run many more.

use dolmen_sim::{Options, run};

#[test]
fn simulated_clusters_keep_every_promise_under_faults() {
    let options = Options { short: true, ..Options::default() };
    for seed in 500..520 {
        let report = run(seed, &options);
        assert!(report.failure.is_none(), "{}", report.text(&options));
    }
}
