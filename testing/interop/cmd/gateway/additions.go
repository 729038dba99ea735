package main

import (
	"encoding/json"
	"net/http"
	"strconv"
)

// additions are what an earlier release of etcd has in its answers, and 3.7 has not. Each completes one body of 3.7, so
// that the other server must give exactly the result.
var additions = map[string]func(one request, body map[string]any){
	// 3.5 and 3.6 name the lease of a key that is read without its value.
	"keys-only-lease": func(one request, body map[string]any) {
		if one.lease == "" {
			return
		}
		kvs, _ := body["kvs"].([]any)
		for _, kv := range kvs {
			kv.(map[string]any)["lease"] = one.lease
		}
	},
	// 3.5 has the message of a failed call as "error" too.
	"error-text": func(_ request, body map[string]any) {
		if body["code"] != nil {
			body["error"] = body["message"]
		}
	},
	// 3.5 gives the code of a stream's error in three other fields.
	"stream-error-codes": func(_ request, body map[string]any) {
		failure, _ := body["error"].(map[string]any)
		if code, ok := failure["code"].(json.Number); ok {
			status := httpStatuses[code]
			failure["grpc_code"] = code
			failure["http_code"] = json.Number(strconv.Itoa(status))
			failure["http_status"] = http.StatusText(status)
		}
	},
}

// httpStatuses has the status of etcd 3.5 for each gRPC code.
var httpStatuses = map[json.Number]int{
	"1": 408, "2": 500, "3": 400, "4": 504, "5": 404, "6": 409, "7": 403, "8": 429,
	"9": 400, "10": 409, "11": 400, "12": 501, "13": 500, "14": 503, "15": 500, "16": 401,
}

// complete applies the named additions to the answer of etcd 3.7.
func complete(one request, said answer, names []string) {
	for _, body := range said.Bodies {
		if object, ok := body.(map[string]any); ok {
			for _, name := range names {
				additions[name](one, object)
			}
		}
	}
}
