package main

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// disk is ext4 on a delayed device in the machine's memory. A disk of the host would bring the host's timing with it.
type disk struct {
	number  int
	latency time.Duration
}

const diskSectors = 8 << 30 / 512

// EXT4_IOC_SHUTDOWN, and its flag EXT4_GOING_FLAGS_NOLOGFLUSH.
const (
	shutdown     = 0x8004587d
	withoutFlush = 2
)

func newDisk(number int, latency time.Duration) disk {
	d := disk{number: number, latency: latency}
	execute("", "mke2fs", "-q", "-t", "ext4", "-N", "2048", "-J", "size=4", "-O", "^resize_inode,sparse_super2",
		"-E", "nodiscard,assume_storage_prezeroed=1", fmt.Sprintf("/dev/ram%d", number))
	execute(d.table(latency), "dmsetup", "create", "--noudevsync", d.name())
	check(os.MkdirAll(d.path(), 0o700))
	d.mount()
	return d
}

func (d disk) name() string { return fmt.Sprintf("disk%d", d.number) }

func (d disk) path() string { return "/mnt/" + d.name() }

// table delays only writes.
func (d disk) table(latency time.Duration) string {
	const table = "0 %d delay /dev/ram%[2]d 0 0 /dev/ram%[2]d 0 %d\n"
	return fmt.Sprintf(table, diskSectors, d.number, latency.Milliseconds())
}

func (d disk) mount() {
	// The devices are numbered in the order of their creation.
	check(unix.Mount(fmt.Sprintf("/dev/dm-%d", d.number), d.path(), "ext4", 0, ""))
}

func (d disk) setLatency(latency time.Duration) {
	execute(d.table(latency), "dmsetup", "reload", d.name())
	execute("", "dmsetup", "resume", "--noudevsync", "--nolockfs", d.name())
}

// cutPower discards all that has not reached the device. Every later call on the file system fails until remount.
func (d disk) cutPower() {
	folder := must(os.Open(d.path()))
	defer folder.Close()
	check(unix.IoctlSetPointerInt(int(folder.Fd()), shutdown, withoutFlush))
}

func (d disk) remount() {
	check(unix.Unmount(d.path(), 0))
	d.mount()
}
