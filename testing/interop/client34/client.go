package main

import "go.etcd.io/etcd/clientv3"

// On a Unix socket, this release sends the path as its :authority.
var connect = clientv3.NewFromURL
