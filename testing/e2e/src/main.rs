//! Tests Dolmen from outside with real processes: etcd's own programs, client and tests, and malicious peers and
//! clients or failing disks. Started by `cargo xtask`, whose help lists the arguments.
//!
//! | command | module |
//! |---|---|
//! | `interop` | [`interop`] has its suites, most of them a module: [`buckets`], [`etcd_suites`], [`formats`], [`import`], [`kubernetes_storage`], [`kubernetes_tests`], [`metrics`], [`operations`], [`robustness`], [`scripts`], [`shadow`] |
//! | `age` | [`age`] |
//! | `controllers` | [`controllers`] |
//! | `crash-points` | [`crash_points`] |
//! | `doctor` | [`doctor`], one module below it a group of faults |
//! | `hostile` | [`hostile`], one module below it a scenario |
//! | `kube` | [`kube`] |
//! | `leak` | [`leak`] |
//! | `power-loss` | [`power_loss`] |
//! | `prepare` | [`prepare`] |
//! | `recovery` | [`recovery`] |
//! | `salvage` | [`salvage`] |
//! | `settings` | [`settings`] |
//! | `soak` | [`soak`] |
//! | `systemd` | [`systemd`], which reads its commands from the manual with [`pages`] |
//! | `tools-diff` | [`tools_diff`], one module below it a part of its table |
//! | `twin` | [`twin`] |
//! | `upgrade` | [`upgrade`] |

#![forbid(unsafe_code)]
// These tests need real clocks, files and processes.
#![allow(clippy::disallowed_methods)]

mod age;
mod buckets;
mod controllers;
mod crash_points;
mod doctor;
mod etcd_suites;
mod first_cluster;
mod formats;
mod hostile;
mod import;
mod in_memory;
mod interop;
mod kube;
mod kubernetes_storage;
mod kubernetes_tests;
mod leak;
mod ledger;
mod metrics;
mod old_clients;
mod operations;
mod pages;
mod power_loss;
mod prepare;
mod recovery;
mod robustness;
mod salvage;
mod scripts;
mod settings;
mod shadow;
mod soak;
mod systemd;
mod tls;
mod tools_diff;
mod twin;
mod undo_from_snapshot;
mod upgrade;

use std::process::ExitCode;

use dolmen_harness::{builds, control_plane, draw, go, member, mount_namespace, run, wait};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (command, rest) = arguments.split_first().map_or(("", &[][..]), |(command, rest)| (command.as_str(), rest));
    let outcome = match command {
        "interop" => interop::run(rest),
        "age" => age::run(rest),
        "controllers" => controllers::run(rest),
        "crash-points" => crash_points::run(rest),
        "doctor" => doctor::run(rest),
        "hostile" => hostile::run(rest),
        "kube" => kube::run(rest),
        "leak" => leak::run(rest),
        "power-loss" => power_loss::run(rest),
        "prepare" => prepare::run(rest),
        "recovery" => recovery::run(rest),
        "salvage" => salvage::run(rest),
        "settings" => settings::run(rest),
        "soak" => soak::run(rest),
        "systemd" => systemd::run(rest),
        "tools-diff" => tools_diff::run(rest),
        "twin" => twin::run(rest),
        "upgrade" => upgrade::run(rest),
        other => Err(format!(
            "no command {other:?}: interop, age, controllers, crash-points, doctor, hostile, kube, leak, power-loss, prepare, \
             recovery, salvage, settings, soak, systemd, tools-diff, twin, upgrade"
        )),
    };
    run::conclude(command, outcome)
}
