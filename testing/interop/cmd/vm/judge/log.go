package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// position identifies an entry, and by raft's log matching also all before it.
type position struct{ index, term uint64 }

type linkedEntry struct {
	entry    *raftpb.Entry
	previous position
}

// entries has every entry that any member has written, also those that were overwritten.
//
// etcd's suite lets the logs vote on each index. That fails here, where the logs of several removed members may end in
// entries that were never committed.
type entries map[position]linkedEntry

// committedRequests follows the newest entry of all logs back to the first.
func committedRequests(folder string) ([]model.EtcdRequest, error) {
	logs, err := filepath.Glob(filepath.Join(folder, "wal-*"))
	if err != nil {
		return nil, err
	}
	all := entries{}
	for _, log := range logs {
		if err := all.read(log); err != nil {
			return nil, fmt.Errorf("%s: %w", log, err)
		}
	}
	var chain []*raftpb.Entry
	for at := all.newest(); at.index > 0; at = all[at].previous {
		linked, isKnown := all[at]
		if !isKnown {
			return nil, fmt.Errorf("no log has entry %d of term %d", at.index, at.term)
		}
		chain = append(chain, withoutAlarm(linked.entry))
	}
	slices.Reverse(chain)
	return parse(chain)
}

func (all entries) newest() position {
	var newest position
	for at := range all {
		if at.term > newest.term || at.term == newest.term && at.index > newest.index {
			newest = at
		}
	}
	return newest
}

func (all entries) read(log string) error {
	paths, err := filepath.Glob(filepath.Join(log, "*.wal"))
	if err != nil {
		return err
	}
	var files []fileutil.FileReader
	for _, path := range paths {
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		defer file.Close()
		files = append(files, fileutil.NewFileReader(file))
	}
	decoder := wal.NewDecoder(files...)
	// The term that this log has at each index, so far.
	terms := map[uint64]uint64{}
	for {
		var record walpb.Record
		// A kill may tear the last record.
		if err := decoder.Decode(&record); errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil
		} else if err != nil {
			return err
		}
		switch record.GetType() {
		case wal.CrcType:
			decoder.UpdateCRC(record.GetCrc())
		case wal.SnapshotType:
			var snapshot walpb.Snapshot
			if err := proto.Unmarshal(record.Data, &snapshot); err != nil {
				return err
			}
			terms[snapshot.GetIndex()] = snapshot.GetTerm()
		case wal.EntryType:
			entry := wal.MustUnmarshalEntry(record.Data)
			terms[entry.GetIndex()] = entry.GetTerm()
			if err := all.add(entry, position{entry.GetIndex() - 1, terms[entry.GetIndex()-1]}); err != nil {
				return err
			}
		}
	}
}

func (all entries) add(entry *raftpb.Entry, previous position) error {
	at := position{entry.GetIndex(), entry.GetTerm()}
	known, isKnown := all[at]
	if isKnown && (known.previous != previous || !bytes.Equal(known.entry.Data, entry.Data)) {
		return fmt.Errorf("entry %d of term %d, or the one before it, differs from that of another log", at.index, at.term)
	}
	all[at] = linkedEntry{entry, previous}
	return nil
}

// withoutAlarm empties an entry about alarms, which changes no key and makes the suite's parser panic.
func withoutAlarm(entry *raftpb.Entry) *raftpb.Entry {
	var request etcdserverpb.InternalRaftRequest
	if entry.GetType() == raftpb.EntryNormal && proto.Unmarshal(entry.Data, &request) == nil && request.Alarm != nil {
		return &raftpb.Entry{Index: entry.Index, Term: entry.Term}
	}
	return entry
}

// parse goes through a temporary log, because the suite exports its parser only for data directories.
func parse(chain []*raftpb.Entry) ([]model.EtcdRequest, error) {
	folder, err := os.MkdirTemp("", "judge")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(folder)
	if err := os.MkdirAll(datadir.ToMemberDir(folder), 0o700); err != nil {
		return nil, err
	}
	log, err := wal.Create(zap.NewNop(), datadir.ToWALDir(folder), nil)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(log.Save(&raftpb.HardState{}, chain), log.Close()); err != nil {
		return nil, err
	}
	return report.PersistedRequests(zap.NewNop(), []string{folder})
}
