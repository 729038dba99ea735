//! `cargo xtask`: all development tasks of this repository.
//!
//! Each command has its own file. The end-to-end tests and the benchmark are separate programs, so that the short tasks build
//! quickly. Plain Rust: no shell, no scripting language.

#![forbid(unsafe_code)]
// Developer tools need real clocks, files and processes; the ban protects the core.
#![allow(clippy::disallowed_methods)]

mod asan;
mod attempts;
mod candidate;
mod chart;
mod ci;
mod codegen;
mod completion;
mod console;
mod crash;
mod dist;
mod fuzz;
mod gate;
mod imports;
mod kube;
mod lint;
mod loom;
mod manual;
mod monitoring;
mod mutate;
mod nightly;
mod plan;
mod previous;
mod reference;
mod runner;
mod sim;
mod test;
mod tidy;
mod vm;

use std::process::ExitCode;

use dolmen_harness::{builds, go, member, run, wait};

const USAGE: &str = "usage: cargo xtask COMMAND

  test [STAGE...]           format, tidy and the quick Rust tests; needs only Rust and a C compiler
  test --crate NAME [FILTER...]
                            the tests of one crate, such as `node`, on the same build
  ci [STAGE...]             what CI runs after `test`: linters, the simulator, process scenarios, etcd's suites; needs Go
  nightly [--server PATH] [STAGE...]
                            what takes too long for CI; without names, only stages that this binary has not passed;
                            each of these three prints its stages with --list,
                            and leaves out the stage `build` with --no-build
  gate --server PATH [--no-build] [--list] [STAGE...]
                            what the static binary of a release must pass; resumes like
                            `nightly`, and writes the release files with a report; needs root
  tidy                      crate arrows, leftovers, line width, links in documents
  codegen [--check]         generate code from the .proto files and Kubernetes' types, or compare
  reference [--check] [--server PATH]
                            generate the pages of flags, commands and metrics, and deploy/monitoring; or compare
  manual [--man BINARY]     build the manual as a site in target/manual, and check its links; needs mdbook
                            (--man: also write this binary's man pages to target/man)
  tutorial [--server PATH]  run docs/tutorial.md, and compare the output that it shows
  completion [--server PATH]
                            test the completion scripts; needs bash, zsh, fish and pwsh
  chart [--check]           test the Helm chart, and write deploy/kubernetes/dolmen.yaml from it, or compare; needs helm
  interop [--quick] [--suite client|files|import|differential|gateway|kill9|common|mixed|e2e|tools|scripts|
                             operations|metrics|encodings|certificates|old-clients|shadow|undo|buckets|kubernetes|
                             kubernetes-tests|kubernetes-storage|robustness]
          [--run FUNCTION] [--server PATH] [--bolt PATH] [--load PATH] [--control]
                            etcd's own programs, client and tests against this server (or another), and against these tools
                            (--control: etcd's own tools); needs Go
  tools-diff [--only PART] [--list] [--self] [--verbose] [--tools PATH] [--command DIR] [--defrag PATH]
                            the same command lines given to etcd's tools and to ours; needs Go
  console [--screenshots|--format] [--server PATH]
                            lint the console's pages and test them in Chromium; or take their screenshots, the README's too;
                            or format them; needs Node.js, chromium, openssl and Go
  sim [ARGUMENTS]           the simulator, optimized; arguments are its own
  vm [--from N] [--seeds N] [--seed N] [--twice] [--jobs N] [--server PATH]
                            real members, clients and faults in an emulated machine that repeats a seed exactly; needs Go and qemu
                            (--seed: only that one, with its steps; --twice: the first seed must print the same again)
  vm units [--server PATH]  the package's units and doctor under cgroup v2, on Debian in that machine; needs root
  mutate [--seed N] [--draw N] [--skip N] [--only PATH] [--seconds N] [--without CRATE,...] [--again] [--quick]
                            how many of 150 drawn mutants of the core the tests catch; resumes; needs cargo-mutants and Go
                            (--skip: the sample after the first N; --seconds: for a mutant in its crate, and again above;
                            --only: draw in this folder or file; --again: retry the survivors;
                            --without: leave out these crates' tests; --quick: only the tests of a mutant's own crate)
  crash [--quick]           power loss and kill -9
  power-loss [--rounds N] [--server PATH]
                            three members on ext4 and XFS lose power under writes; needs root and xfsprogs
  soak [--minutes N] [--nodes N] [--server PATH] [--load PATH]
                            90 minutes of the traffic of 1,000 Kubernetes nodes, with faults; needs root and strace
  leak [--server PATH] [--load PATH]
                            the live heap of three members stays level, and a planted leak is found; needs Go
  age [--only HABITS] [--server PATH]
                            a cluster that is ten years old by a stepped clock costs what one of 30 days does; needs cc
  hostile [--only SCENARIO] [--quick] [--list] [--server PATH] [--load PATH]
                            scenarios by real processes: members that lose what they held, peers that mean harm
  settings [--only SCENARIO,...] [--seed N] [--pairs] [--setting TEXT] [--quick] [--list] [--from COMMIT|BINARY]
           [--server PATH] [--etcd PATH]
                            scenarios in a drawn setting each, or in all pairs of values; needs Go, and root for most
  crash-points [--only OPERATION,...] [--draw N --seed S] [--point TEXT] [--setting TEXT] [--quick] [--list]
               [--server PATH] [--etcd PATH]
                            kills an import, export, restore, rescue or join at each change of a file; needs Go and strace
  salvage [--directories N] [--seed S] [--server PATH]
                            damages data directories of etcd and Dolmen, salvages them, and judges by a ledger; needs Go
  twin [--only CELL,...] [--draw N --seed S] [--jobs N] [--list] [--page] [--server PATH] [--etcd PATH]
                            a lasting fault and an event, on Dolmen and on etcd: Dolmen must not be worse; needs Go and root
  doctor [--only GROUP,...] [--server PATH] [--etcd PATH]
                            stages faults, and checks that `ctl doctor` names each cause first; needs Go
  controllers [--only SCENARIO] [--seed N] [--server PATH]
                            undo and a full quota under Kubernetes; needs kube-apiserver, kube-controller-manager and kubectl
  kube [--only chart|nodes|kubeadm|SCENARIO,...] [--nodes N] [--server PATH [--dist FOLDER]] [--etcd PATH]
                            the chart and the guides for Kubernetes, in a lab with kubeadm; needs root and Go
  kube --image REPOSITORY:TAG [--shell-image IMAGE] [--seaweed-image IMAGE] [--only SCENARIO,...]
                            the chart and the images of `dist` on the cluster that KUBECONFIG names; needs helm, kubectl, openssl
  recovery [--only SCENARIO] [--from COMMIT|BINARY] [--server PATH]
                            disasters with backups on SeaweedFS (needs weed); with --from, repositories of an earlier build
  systemd [--only SCENARIO] [--packages DIR]
                            the manual on Debian with systemd, with the packages of `dist`; needs root
  upgrade --from COMMIT|BINARY [--server PATH]
                            a rolling upgrade under load from an earlier build and back, or from etcd; needs Go
  previous [--list] [--server PATH] [PART[=FILTER]...]
                            the last release's own tests, unedited, against this server; needs Go and the Git history
  backup [--quick] [--server PATH]
                            ten minutes of backups under writes and leader changes, and what can be restored of them
  dist [--quick|--packages|--images|--layers] [--binary FILE [--allow-dynamic]] [--repository NAME] [--out DIR]
                            a static binary on musl, tested in a chroot, as a tarball, a Debian package and two container images;
                            and the packaged chart
                            (--quick: only test it, not optimised; --packages, --images: only those; --layers: the images' files
                            as folders; --binary: package this one, which for images need not be static)
  fuzz [--seconds N] [--target NAME] [--libfuzzer]
                            damaged bytes to everything that reads bytes, a minute each (--libfuzzer: guided by coverage; needs C++)
  asan [--seconds N]        hostile clients, and libFuzzer for five minutes a target, under AddressSanitizer; needs C++
  bench [tools|history|backup|console] [--only NAME,NAME] [--members 1|3] [--client load|benchmark] [--rounds N] [--scale X] [--keys N]
        [--server PATH] [--load PATH] [--profile NAME] [--load-profile NAME] [--commit NAME] [--page] [--print] [--baseline PATH]
                            side by side with etcd 3.6, or with etcd's tools, and writes the benchmark page;
                            or Dolmen with its history beside Dolmen without; or backups beside etcd's snapshots;
                            or what an open console costs (--profile: how the given programs were built;
                            --baseline: also that build of Dolmen, which must not be better)
  bench replay [--only dolmen,etcd36,etcd37,cpu,five,encrypted,relist,backup,replace] [--nodes N] [--max-nodes N]
                            the largest Kubernetes cluster whose traffic Dolmen and etcd carry; `bench` begins with it
                            (--nodes: where searches start, and the load of the other pieces); takes the flags of `bench`
  bench all                 the whole benchmark page, on one binary
  bench capacity [--gigabytes X] [--data pods|half] [--side dolmen|etcd] [--only restart,copy,join,join-etcd,backup,restore-from,restore]
        [--memory-mib N]
                            memory, restart, backup, restore and a new member with so much data; needs four times that on disk
  bench kubernetes [--only 2ms,stalls,50ms,200ms] [--members 1|3]
                            a real API server and controller manager on delayed disks; needs root
  bench zones [--only zones,regions,slow-syncs,serial-disk]
                            three members with mutual TLS, a simulated network and delayed disks; needs root
  bench typical             100 puts a second, and the traffic of 1,000 nodes, on three members
  bench idle                CPU and disk writes without clients, and at five writes a second
  bench strain [--only PART,...]
                            a quiet client beside a slow disk or a flood, on Dolmen and on etcd; needs strace
  bench compare --baseline PATH
                            the parts of `bench` but the replay, with another build of Dolmen in etcd's place;
                            prints a table, and leaves the page alone

--draw N --seed S runs only N tests of `controllers`, `systemd`, the groups of `kube`, and the suites common, mixed, e2e
and robustness; of kubernetes-tests, N in each package.
";

/// Runs a command of `testing/e2e`.
fn e2e(arguments: &[&str]) -> run::Result {
    builds::delegate("dolmen-e2e", arguments)
}

/// The binary that `--server PATH` names, or else a new build.
fn server(arguments: &[String]) -> run::Result<std::path::PathBuf> {
    match arguments {
        [] => builds::program("dolmen"),
        [flag, path] if flag == "--server" => std::fs::canonicalize(path).map_err(|error| format!("{path}: {error}")),
        _ => Err("the only argument is --server PATH".into()),
    }
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((command, rest)) = arguments.split_first() else {
        eprint!("{USAGE}");
        return ExitCode::from(2);
    };
    let outcome = match command.as_str() {
        "test" => match rest {
            [flag, name, filters @ ..] if flag == "--crate" => runner::one(name, filters),
            _ => return plan::run(command, test::STAGES, &[], |_| None, rest),
        },
        "ci" => return plan::run(command, ci::STAGES, ci::BACKGROUND, |_| None, rest),
        "nightly" => match nightly::take_server(rest) {
            Ok(rest) => return plan::run(command, nightly::STAGES, &[], candidate::record, &rest),
            Err(why) => Err(why),
        },
        "gate" => match gate::run(rest) {
            Ok(code) => return code,
            Err(why) => Err(why),
        },
        "previous" => return run::conclude(command, previous::run(rest)),
        "vm" => return run::conclude(command, vm::run(rest)),
        "tidy" => tidy::run(rest),
        "codegen" => codegen::run(rest),
        "reference" => reference::run(rest),
        "manual" => manual::run(rest),
        "tutorial" => server(rest).and_then(|server| manual::tutorial::check(&server)),
        "completion" => server(rest).and_then(|server| completion::check(&server)),
        "chart" => chart::run(rest),
        "console" => console::run(rest),
        "sim" => sim::run(rest),
        "mutate" => mutate::run(rest),
        "crash" => crash::run(rest),
        "backup" => {
            builds::delegate("dolmen-e2e", &[&["hostile", "--only", "archive"].map(str::to_owned), rest].concat())
        }
        "dist" => dist::run(rest),
        "kube" => kube::run(rest),
        "fuzz" => fuzz::run(rest),
        "asan" => asan::run(rest),
        "interop" | "age" | "controllers" | "doctor" | "hostile" | "leak" | "power-loss" | "recovery" | "soak"
        | "systemd" | "tools-diff" | "twin" | "upgrade" => builds::delegate("dolmen-e2e", &arguments),
        "settings" | "crash-points" | "salvage" => builds::delegate("dolmen-e2e", &arguments),
        "bench" => builds::delegate("dolmen-bench", rest),
        "-h" | "--help" | "help" => {
            print!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        other => {
            eprint!("unknown command {other:?}\n\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("xtask {command}: {why}");
            ExitCode::FAILURE
        }
    }
}
