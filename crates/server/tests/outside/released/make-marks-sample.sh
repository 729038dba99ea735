#!/usr/bin/env bash
# Makes a repository whose bases have marks: a labelled one, one whose loss was accepted, and others. marks.rs opens it.
#
#     make-marks-sample.sh DOLMEN OUTPUT.tar.gz
# shellcheck source-path=SCRIPTDIR source=common.sh
source "$(dirname "$0")/common.sh"

repository=/proc/self/cwd/backups
start "$dolmen" serve --data-dir data --backup-repo "$repository"
until ctl backup status; do sleep 1; done
ctl put /key labelled # revision 2
ctl backup now --label kept
ctl put /key lost
ctl backup now
ctl put /key newest
ctl backup now
stop

rm backups/base/000000000003-*.json
"$dolmen" backup accept-loss --repo "$repository" --apply
pack backups
