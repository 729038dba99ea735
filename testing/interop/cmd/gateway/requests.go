package main

import (
	"encoding/base64"
	"fmt"
	"math/rand"
	"strings"
)

type request struct {
	method, path, body string
	headers            map[string]string
	// It may go on for ever: what is said until it is silent counts.
	stream bool
	// The lease of all keys that it reads without their values.
	lease string
}

func (one request) String() string {
	body := one.body
	if len(body) > 500 {
		body = body[:500] + "..."
	}
	return fmt.Sprintf("%s %s %v %q", one.method, one.path, one.headers, body)
}

func post(path, body string) request {
	return request{method: "POST", path: path, body: body}
}

func stream(path, body string) request {
	return request{method: "POST", path: path, body: body, stream: true}
}

func with(one request, name, value string) request {
	one.headers = map[string]string{name: value}
	return one
}

// routes is every path there is.
var routes = []string{
	"/v3/kv/range", "/v3/kv/put", "/v3/kv/deleterange", "/v3/kv/txn", "/v3/kv/compaction", "/v3/watch", "/v3/lease/grant",
	"/v3/lease/revoke", "/v3/kv/lease/revoke", "/v3/lease/keepalive", "/v3/lease/timetolive", "/v3/kv/lease/timetolive",
	"/v3/lease/leases", "/v3/kv/lease/leases", "/v3/cluster/member/add", "/v3/cluster/member/remove",
	"/v3/cluster/member/update", "/v3/cluster/member/list", "/v3/cluster/member/promote", "/v3/maintenance/alarm",
	"/v3/maintenance/status", "/v3/maintenance/defragment", "/v3/maintenance/hash", "/v3/maintenance/hashkv",
	"/v3/maintenance/snapshot", "/v3/maintenance/transfer-leadership", "/v3/maintenance/downgrade", "/v3/auth/enable",
	"/v3/auth/disable", "/v3/auth/status", "/v3/auth/authenticate", "/v3/auth/user/add", "/v3/auth/user/get",
	"/v3/auth/user/list", "/v3/auth/user/delete", "/v3/auth/user/changepw", "/v3/auth/user/grant", "/v3/auth/user/revoke",
	"/v3/auth/role/add", "/v3/auth/role/get", "/v3/auth/role/list", "/v3/auth/role/delete", "/v3/auth/role/grant",
	"/v3/auth/role/revoke", "/v3/lock/lock", "/v3/lock/unlock", "/v3/election/campaign", "/v3/election/proclaim",
	"/v3/election/leader", "/v3/election/observe", "/v3/election/resign",
}

// streams take requests one after the other, and never say what was wrong with one.
var streams = map[string]bool{"/v3/watch": true, "/v3/lease/keepalive": true}

func requests() []request {
	all := []request{
		post("/v3/kv/put", `{"key":"Zm9v","value":"YmFy"}`),
		post("/v3/kv/put", `{"key":"Zm9v","value":"+/-_","prev_kv":true}`),
		post("/v3/kv/put", `{"key":"Zm9v","value":"-_8","prevKv":true}`),
		post("/v3/kv/put", `{"key":"YQ","value":"+/8=","lease":null}`),
		post("/v3/kv/put", `{"key":"YQ==","ignore_value":true}`),
		post("/v3/kv/put", `{"value":"YQ=="}`),
		post("/v3beta/kv/range", `{"key":"Zm9v"}`),
		post("/v3alpha/kv/range", `{"key":"Zm9v"}`),
		post("/v3/kv/range", `{"key":"YQ==","range_end":"eg==","sort_order":"DESCEND","sort_target":"VERSION"}`),
		post("/v3/kv/range", `{"key":"YQ==","rangeEnd":"eg==","sort_order":2,"sort_target":1,"limit":"1"}`),
		post("/v3/kv/range", `{"key":"YQ==","range_end":"eg==","limit":1.0,"keys_only":true}`),
		post("/v3/kv/range", `{"key":"YQ==","range_end":"eg==","count_only":true,"limit":"1e0"}`),
		post("/v3/kv/range", `{"key":"YQ==","range_end":"eg==","sort_order":"DESCEND","sort_target":4}`),
		post("/v3/kv/range", `{"key":"Zm9v","sort_order":"SIDEWAYS"}`),
		post("/v3/kv/range", `{"key":"Zm9v","sort_order":77}`),
		post("/v3/kv/range", `{"key":"Zm9v","revision":"99"}`),
		post("/v3/kv/range", `{"key":"Zm9v","revision":"-1"}`),
		post("/v3/kv/range", `{"key":"Zm9v"} and more`),
		post("/v3/kv/range", " \n\t{\"key\" : \"Zm9v\" , \"unknown\" : [ { } , [ 1 , null ] ] }\n"),
		post("/v3/kv/txn", `{"compare":[{"target":"CREATE","key":"Zm9v","createRevision":"2"}],`+
			`"success":[{"requestPut":{"key":"Zm9v","value":"YmFy"}}],"failure":[{"request_range":{"key":"Zm9v"}}]}`),
		post("/v3/kv/txn", `{"compare":[{"result":"GREATER","target":3,"key":"Zm9v","value":""}],`+
			`"success":[{"request_txn":{"success":[{"request_range":{"key":"Zm9v"}},{"request_delete_range":{"key":"YQ=="}}]}}]}`),
		post("/v3/kv/txn", `{"success":[{"request_put":{"key":"Zm9v"}},{"request_put":{"key":"Zm9v"}}]}`),
		post("/v3/kv/txn", `{"success":[{}]}`),
		post("/v3/kv/txn", `{}`),
		post("/v3/kv/deleterange", `{"key":"Zm9v","prev_kv":true}`),
		post("/v3/kv/deleterange", `{"key":"Zm9v"}`),
		post("/v3/kv/compaction", `{"revision":"3","physical":true}`),
		post("/v3/kv/compaction", `{"revision":"3"}`),
		post("/v3/kv/range", `{"key":"Zm9v","revision":2}`),
		post("/v3/lease/grant", `{"ID":"77","TTL":"600"}`),
		post("/v3/lease/grant", `{"ID":"77","TTL":"600"}`),
		post("/v3/lease/grant", `{"ID":"78","TTL":"9000000001"}`),
		post("/v3/kv/put", `{"key":"bA==","lease":"77"}`),
		post("/v3/kv/put", `{"key":"bA==","lease":"99"}`),
		{method: "POST", path: "/v3/kv/range", body: `{"key":"bA==","keys_only":true}`, lease: "77"},
		post("/v3/lease/leases", ``),
		post("/v3/kv/lease/leases", `{}`),
		post("/v3/lease/timetolive", `{"ID":"78","keys":true}`),
		stream("/v3/lease/keepalive", `{"ID":"77"}`),
		stream("/v3/lease/keepalive", `{"ID":"77"}{"ID":"78"} {"ID":77}`),
		stream("/v3/lease/keepalive", ``),
		stream("/v3/watch", `{"create_request":{"key":"YQ==","range_end":"eg==","start_revision":"4","prev_kv":true}}`),
		stream("/v3/watch", `{"create_request":{"key":"Zm9v","start_revision":"1","filters":["NODELETE"]}}`),
		stream("/v3/watch", `{"create_request":{"key":"Zm9v","start_revision":"-1"}}`),
		stream("/v3/watch", `{"create_request":{"key":"Zm9v","watch_id":"5"}}{"create_request":{"watch_id":"5"}}{"cancel_request":{"watch_id":"5"}}`),
		stream("/v3/watch", `{"create_request":{"key":"Zm9v"}}{"cancel_request":{"watch_id":7}}`),
		post("/v3/cluster/member/list", `{"linearizable":true}`),
		post("/v3/maintenance/status", ``),
		post("/v3/maintenance/alarm", `{"action":"GET"}`),
		post("/v3/maintenance/hashkv", `{}`),
		post("/v3/maintenance/hashkv", `{"revision":"99"}`),
		post("/v3/maintenance/transfer-leadership", `{"targetID":"5"}`),
		stream("/v3/maintenance/snapshot", `{"x":1}`),
		post("/v3/auth/status", ``),
		post("/v3/auth/authenticate", `{"name":"root","password":"x"}`),
		post("/v3/auth/enable", `{}`),
		post("/v3/auth/role/add", `{"name":"r\u00e9\ud83d\ude00\"<&"}`),
		post("/v3/auth/role/list", `{}`),
		post("/v3/auth/role/grant", `{"name":"r\u00e9\ud83d\ude00\"<&","perm":{"permType":"READWRITE","key":"YQ==","range_end":"AA=="}}`),
		post("/v3/auth/role/get", `{"role":"r\u00e9\ud83d\ude00\"<&"}`),
		post("/v3/auth/role/get", `{"role":"none"}`),
		post("/v3/auth/user/add", `{"name":"u","options":{"no_password":true}}`),
		post("/v3/auth/user/get", `{"name":"u"}`),
		post("/v3/auth/user/list", ``),

		post("/v3/lock/lock", `{"name":"bmFtZQ==","lease":"77"}`),
		post("/v3/lock/lock", `{"name":"bmFtZQ==","lease":"77"}`),
		post("/v3/lock/lock", `{"name":"bmFtZQ==","lease":"5"}`),
		post("/v3/lease/grant", `{"ID":"79","TTL":"600"}`),
		with(post("/v3/lock/lock", `{"name":"bmFtZQ==","lease":"79"}`), "Grpc-Timeout", "300m"),
		post("/v3/lock/unlock", `{"key":"bmFtZS80ZA=="}`),
		post("/v3/lock/unlock", `{"key":"bmFtZS80ZA=="}`),
		post("/v3/lock/unlock", `{}`),
		post("/v3/kv/range", `{"key":"bmFtZS8=","range_end":"bmFtZTA="}`),
		post("/v3/election/leader", `{"name":"ZWxlY3Q="}`),
		post("/v3/election/campaign", `{"name":"ZWxlY3Q=","lease":"77","value":"YQ=="}`),
		post("/v3/election/campaign", `{"name":"ZWxlY3Q=","lease":"77","value":"Yg=="}`),
		post("/v3/election/campaign", `{"name":"ZWxlY3Q=","lease":"5","value":"Yg=="}`),
		with(post("/v3/election/campaign", `{"name":"ZWxlY3Q=","lease":"79","value":"Yw=="}`), "Grpc-Timeout", "300m"),
		post("/v3/election/leader", `{"name":"ZWxlY3Q="}`),
		stream("/v3/election/observe", `{"name":"ZWxlY3Q="}`),
		stream("/v3/election/observe", `{"name":"bm9uZQ=="}`),
		post("/v3/election/proclaim", `{"value":"ZA=="}`),
		post("/v3/election/proclaim", `{"leader":{"name":"ZWxlY3Q=","key":"ZWxlY3QvNGQ=","rev":"1","lease":"77"},"value":"ZA=="}`),
		post("/v3/election/resign", `{}`),
		post("/v3/election/resign", `{"leader":{"name":"ZWxlY3Q=","key":"ZWxlY3QvNGQ=","rev":"1","lease":"77"}}`),

		{method: "GET", path: "/v3/kv/range"},
		{method: "PUT", path: "/v3/kv/range", body: `{"key":"Zm9v"}`},
		{method: "OPTIONS", path: "/v3/kv/range"},
		{method: "GET", path: "/v3/kv/nope"},
		post("/v3/kv/nope", `{}`),
		post("/v3/", `{}`),
		post("/v3/kv/range/", `{"key":"Zm9v"}`),
		post("/v3/kv/range?key=Zm9v", ``),
		with(post("/v3/kv/range", `{"key":"Zm9v"}`), "Content-Type", "text/html"),
		with(post("/v3/kv/range", `{"key":"Zm9v"}`), "Accept", "application/xml"),
		with(post("/v3/kv/range", `{"key":"Zm9v"}`), "Authorization", "Bearer nobody"),
		with(post("/v3/kv/range", `{"key":"Zm9v"}`), "Grpc-Metadata-Hasleader", "true"),
		with(post("/v3/kv/range", `{"key":"Zm9v"}`), "Grpc-Timeout", "1H"),
		with(post("/v3/kv/range", `{"key":"Zm9v"}`), "Grpc-Timeout", "0S"),
		with(post("/v3/kv/range", `{"key":"Zm9v"}`), "Grpc-Timeout", "-1S"),
		with(post("/v3/kv/range", `{"key":"Zm9v"}`), "Grpc-Timeout", "soon"),

		post("/v3/kv/put", `{"key":"Zm9v","value":"`+zeros(1_600_000)+`"}`),
		post("/v3/kv/put", `{"key":"Zm9v","value":"`+zeros(3_000_000)+`"}`),
		post("/v3/kv/range", strings.Repeat("[", 10_001)),
		post("/v3/kv/range", `{"key":"Zm9v","x":`+strings.Repeat("[", 9_000)+strings.Repeat("]", 9_000)+`}`),
	}
	for _, route := range routes {
		if streams[route] {
			continue
		}
		for _, body := range []string{`x`, `5`, `"a"`, `null`, `[]`, `{`, `{"a"`, `{"a":}`, `{"a":1,}`, `{"a":tru}`, `'`, "\x00", "\xff"} {
			all = append(all, post(route, body))
		}
	}
	// Each rule of the mapping, broken.
	for _, value := range []string{
		`5`, `true`, `{}`, `[]`, `"5`, `"Zm9v="`, `"Z"`, `"a b"`, `"-/"`, `"Zm9v\n"`, `"\ud800"`, `"\ud800abcdefgh"`, `"\ude00\ud83d"`, "\"\xff\"", `"\x"`, "\"a\tb\"",
	} {
		all = append(all, post("/v3/kv/range", `{"key":`+value+`}`))
	}
	for _, value := range []string{
		`"x"`, `""`, `" 1"`, `"1 "`, `"1 2"`, `1.5`, `"1.5"`, `1e`, `"1e"`, `"1e+"`, `01`, `"01"`, `-0`, `"+1"`, `1e19`, `9223372036854775808`,
		`"-9223372036854775808"`, `0.1e1`, `100e-2`, `"1_0"`, `true`, `{}`, `[1]`, `"0x1"`, `.5`, `1.`, `-`,
	} {
		all = append(all, post("/v3/kv/range", `{"key":"Zm9v","limit":`+value+`}`))
		all = append(all, post("/v3/cluster/member/remove", `{"x":0,"ID":[`+value+`]}`))
		all = append(all, post("/v3/kv/range", "{\"key\":\"Zm9v\",\n\"serializable\":"+value+`}`))
		all = append(all, post("/v3/kv/range", `{"key":"Zm9v","sort_order":`+value+`}`))
	}
	return append(all,
		post("/v3/kv/range", `{"key":"Zm9v","key":"Zm9v"}`),
		post("/v3/kv/range", `{"key":"Zm9v","range_end":null,"rangeEnd":""}`),
		post("/v3/kv/range", `{"KEY":"Zm9v"}`),
		post("/v3/kv/range", `{"[key]":"Zm9v"}`),
		post("/v3/kv/txn", `{"compare":[{"key":"Zm9v","version":"1","value":null,"lease":"1"}]}`),
		post("/v3/kv/txn", `{"compare":{"key":"Zm9v"}}`),
		post("/v3/kv/txn", `{"compare":[null]}`),
		post("/v3/kv/txn", `{"success":[{"request_put":{"key":"YQ=="},"request_range":{"key":"YQ=="}}]}`),
		post("/v3/auth/user/add", `{"name":5}`),
		post("/v3/cluster/member/add", `{"peerURLs":"x"}`),
		post("/v3/cluster/member/add", `{"peerURLs":[null]}`),
		post("/v3/maintenance/alarm", `{"action":"get"}`),
	)
}

func zeros(count int) string {
	return base64.StdEncoding.EncodeToString(make([]byte, count))
}

// whole are bodies to be damaged. What they do, they do to both servers.
var whole = []request{
	// Many keys come to have equal values and versions, and etcd's order of ties is unspecified. Revisions differ.
	post("/v3/kv/range", `{"key":"YQ==","range_end":"eg==","limit":"10","sort_order":2,"sort_target":"MOD","keys_only":false}`),
	post("/v3/kv/put", `{"key":"Zm9v","value":"+/8=","lease":"0","prev_kv":true,"ignore_value":false}`),
	post("/v3/kv/txn", `{"compare":[{"result":"EQUAL","target":"VERSION","key":"YQ==","version":"0"}],`+
		`"success":[{"request_put":{"key":"YQ==","value":"YQ=="}}],"failure":[{"request_range":{"key":"YQ=="}}]}`),
	post("/v3/kv/deleterange", `{"key":"YQ==","range_end":"Yg==","prev_kv":true}`),
	post("/v3/lease/timetolive", `{"ID":"123456","keys":true}`),
	post("/v3/election/leader", `{"name":"bm9uZQ==","x":[{"a":1.5e3},"\u00e9\n"]}`),
}

func damage(random *rand.Rand) request {
	one := whole[random.Intn(len(whole))]
	body := []byte(one.body)
	for range 1 + random.Intn(3) {
		at := random.Intn(len(body))
		switch random.Intn(5) {
		case 0:
			body[at] = byte(random.Intn(256))
		case 1:
			body[at] = `{}[]",:0123456789-+.eEtfn\u `[random.Intn(28)]
		case 2:
			body = append(body[:at:at], body[min(len(body), at+1+random.Intn(8)):]...)
		case 3:
			end := min(len(body), at+1+random.Intn(20))
			body = append(body[:end:end], body[at:]...)
		case 4:
			body = body[:at]
		}
		if len(body) == 0 {
			break
		}
	}
	one.body = string(body)
	return one
}
