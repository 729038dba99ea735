#!/usr/bin/env bash
# Prints an initramfs with the files of all given folders. The same contents always give the same bytes.
set -euo pipefail

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
for folder in "$@"; do
    cp -a "$folder/." "$root"
done
cd "$root"
chmod -R u=rwx,go=rx .
find . -exec touch --no-dereference --date=@0 {} +
find . -print0 | LC_ALL=C sort -z | cpio --create --null --quiet --format=newc --reproducible --owner=0:0
