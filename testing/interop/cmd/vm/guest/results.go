package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"go.etcd.io/etcd/tests/v3/robustness/report"

	"dolmen.invalid/interop/internal/cluster"
)

// results is the folder that leaves the machine.
type results string

// saveHistories writes what report.LoadClientReports reads.
func (r results) saveHistories(reports []report.ClientReport) {
	for _, history := range reports {
		folder := filepath.Join(string(r), fmt.Sprintf("client-%d", history.ClientID))
		check(os.Mkdir(folder, 0o700))
		saveLines(filepath.Join(folder, "operations.json"), history.KeyValue)
		saveLines(filepath.Join(folder, "watch.json"), history.Watch)
	}
}

func saveLines[T any](path string, values []T) {
	var lines bytes.Buffer
	encoder := json.NewEncoder(&lines)
	for _, value := range values {
		check(encoder.Encode(value))
	}
	check(os.WriteFile(path, lines.Bytes(), 0o600))
}

// saveWAL copies the write-ahead log of a stopped member, if it has one, to a new folder.
func (r results) saveWAL(m *cluster.Member) {
	segments := must(filepath.Glob(filepath.Join(m.DataDir, "member/wal/*.wal")))
	if len(segments) == 0 {
		return
	}
	earlier := must(filepath.Glob(filepath.Join(string(r), "wal-*")))
	folder := filepath.Join(string(r), fmt.Sprintf("wal-%02d-%s", len(earlier), m))
	check(os.Mkdir(folder, 0o700))
	for _, segment := range segments {
		check(os.WriteFile(filepath.Join(folder, filepath.Base(segment)), writtenPart(segment), 0o600))
	}
}

// writtenPart reads a segment up to its first block of zeros. The rest is only reserved.
func writtenPart(path string) []byte {
	file := must(os.Open(path))
	defer file.Close()
	var content []byte
	block, zeros := make([]byte, 4096), make([]byte, 4096)
	for {
		count, err := io.ReadFull(file, block)
		content = append(content, block[:count]...)
		if err == io.EOF || err == io.ErrUnexpectedEOF || bytes.Equal(block, zeros) {
			return content
		}
		check(err)
	}
}
