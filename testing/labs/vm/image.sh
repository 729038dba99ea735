#!/usr/bin/env bash
# Builds the kernel and the base files of the virtual machine for Debian's architecture $1, in the new folder $2.
set -euo pipefail

architecture=$1
image=$2
mirror=${DEBIAN_MIRROR:-http://deb.debian.org/debian}
programs=(bin/ip bin/ss sbin/tc sbin/dmsetup sbin/mke2fs)
# For a server that is not static.
libraries=(libgcc_s.so.1 libm.so.6)
modules=(veth sch_netem tcp_diag brd dm-mod dm-delay virtio_pci virtio_blk ext4 crc32c_generic)

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$image/root

# With lists of its own, and without the host's hooks.
apt-config dump Acquire >"$work/apt.conf"
echo 'Dir::Etc::Parts "/dev/null"; Dir::Etc::Main "/dev/null";' >>"$work/apt.conf"
export APT_CONFIG=$work/apt.conf
options=(-q -o APT::Sandbox::User=root -o "Dir::Cache=$work" -o "Dir::State::Lists=$work/lists"
    -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=- -o Dir::State::Status=/dev/null
    -o "APT::Architecture=$architecture" -o "APT::Architectures=$architecture" -o Debug::NoLocking=true)
mkdir -p "$work"/{lists/partial,archives/partial,files} "$root"/{bin,dev,etc,lib,lib64,proc,run,sys,tmp}
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror bookworm main" >"$work/sources.list"
apt-get "${options[@]}" update
apt-get "${options[@]}" install -y --download-only --no-install-recommends busybox-static iproute2 dmsetup e2fsprogs
kernel=$(apt-cache "${options[@]}" depends "linux-image-cloud-$architecture" | awk '/Depends/ { print $2; exit }')
(cd "$work/archives" && apt-get "${options[@]}" download "$kernel")
for package in "$work"/archives/*.deb; do
    dpkg -x "$package" "$work/files"
done

# copy_library NAME: and those that it needs.
copy_library() {
    [[ ! -e $root/lib/$1 ]] || return 0
    cp -L "$(find "$work"/files/{lib,usr/lib}/*-linux-gnu -maxdepth 1 -name "$1" -print -quit)" "$root/lib/$1"
    copy_libraries_of "$root/lib/$1"
}

copy_libraries_of() {
    local name
    for name in $(readelf --dynamic "$1" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p'); do
        copy_library "$name"
    done
}

# copy_module NAME: after those that it needs. A module that is built into the kernel has no file.
copy_module() {
    local file name
    file=$(find "$work/files/lib/modules" -name "${1//[_-]/[_-]}.ko")
    [[ $file && ! -e $root/lib/${file##*/} ]] || return 0
    for name in $(tr '\0' '\n' <"$file" | sed -n 's/^depends=//p' | tr , ' '); do
        copy_module "$name"
    done
    cp "$file" "$root/lib"
    basename "$file" .ko >>"$root/etc/modules"
}

cp "$work"/files/boot/vmlinuz-* "$image/kernel"
cp "$work/files/bin/busybox" "$root/bin"
cp "$work/files/etc/mke2fs.conf" "$root/etc"
for program in "${programs[@]}"; do
    cp "$work/files/$program" "$root/bin"
    copy_libraries_of "$work/files/$program"
done
for library in "${libraries[@]}"; do
    copy_library "$library"
done
for loader in "$root"/lib/ld-linux-*; do
    ln -s "../lib/${loader##*/}" "$root/lib64"
done
for module in "${modules[@]}"; do
    copy_module "$module"
done
