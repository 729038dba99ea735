// Judge gives the results of `guest` to the checks of etcd's robustness suite: linearizability, the guarantees of
// watches, and reads of past revisions.
//
//	judge RESULTS
//
// It runs outside the virtual machine, where it is much faster.
package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

const (
	limit = 5 * time.Minute
	// fewestAnswers keeps a run from passing because its clients did nothing.
	fewestAnswers = 100
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: judge RESULTS")
	}
	if err := judge(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func judge(folder string) error {
	reports, err := report.LoadClientReports(folder)
	if err != nil {
		return err
	}
	requests, err := committedRequests(folder)
	if err != nil {
		return err
	}
	logger, err := zap.NewDevelopment(zap.IncreaseLevel(zap.ErrorLevel), zap.AddStacktrace(zap.FatalLevel))
	if err != nil {
		return err
	}
	result := validate.ValidateAndReturnVisualize(logger, validate.Config{}, reports, requests, limit)
	if result.Linearization.Status == validate.Failure {
		page := filepath.Join(folder, "history.html")
		if err := porcupine.VisualizePath(result.Linearization.Model, result.Linearization.Info, page); err != nil {
			return err
		}
	}
	if err := result.Error(); err != nil {
		return err
	}
	if result.Watch.Status != validate.Success || result.Serializable.Status != validate.Success {
		return fmt.Errorf("not all checks have run on %d committed requests", len(requests))
	}

	const always = 24 * time.Hour
	calls, watches := traffic.CalculateStats(reports, 0, always), traffic.CalculateWatchStats(reports, 0, always)
	if calls.Successes < fewestAnswers {
		return fmt.Errorf("only %d requests were answered", calls.Successes)
	}
	fmt.Printf("%d answers, %d failed requests, %d events\n", calls.Successes, calls.Failures, watches.Events)
	return nil
}
