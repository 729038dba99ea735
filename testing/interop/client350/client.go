package main

import clientv3 "go.etcd.io/etcd/client/v3"

// This release sends "#initially=[ENDPOINTS]" as its :authority.
var connect = clientv3.NewFromURL
