// Command restarts runs a workload with etcd's Go client, and reports everything that an application would notice.
// It never retries a call itself. workloads.py describes its argument and its output.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	callTimeout    = 10 * time.Second
	reportInterval = 200 * time.Millisecond
	ttlSeconds     = 10
)

type settings struct {
	Endpoints     []string `json:"endpoints"`
	Prefix        string   `json:"prefix"`
	Username      string   `json:"username"`
	Token         string   `json:"token"`
	CAFile        string   `json:"ca_file"`
	RequireLeader bool     `json:"require_leader"`
	PauseSeconds  float64  `json:"pause_seconds"`
	SyncSeconds   int      `json:"sync_seconds"`
}

// A workload has the state that all activities share.
type workload struct {
	settings
	ctx      context.Context
	stopping chan struct{}

	mutex   sync.Mutex
	counts  map[string]int
	slowest time.Duration
}

func main() {
	w := &workload{ctx: context.Background(), stopping: make(chan struct{}), counts: map[string]int{}}
	if len(os.Args) != 2 {
		must(errors.New("expected one argument, the settings as JSON"))
	}
	must(json.Unmarshal([]byte(os.Args[1]), &w.settings))
	if w.RequireLeader {
		w.ctx = clientv3.WithRequireLeader(w.ctx)
	}
	var activities sync.WaitGroup
	for _, activity := range []func(){w.putAndWatch, w.watchIdleKey, w.transact, w.useLeases, w.holdLock, w.contend} {
		activities.Go(activity)
	}
	go func() {
		for range time.Tick(reportInterval) {
			w.reportProgress()
		}
	}()
	_, err := io.Copy(io.Discard, os.Stdin)
	must(err)
	close(w.stopping)
	activities.Wait()
	w.reportProgress()
}

// must ends the program if it cannot set up the workload.
func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// connect returns a new client. Each activity has its own, so that a load balancer spreads them over the members.
func (w *workload) connect() *clientv3.Client {
	config := clientv3.Config{Endpoints: w.Endpoints, DialTimeout: callTimeout}
	config.AutoSyncInterval = time.Duration(w.SyncSeconds) * time.Second
	if w.Token != "" {
		config.Username, config.Password = w.Username, w.Token
	}
	if w.CAFile != "" {
		var err error
		config.TLS, err = transport.TLSInfo{TrustedCAFile: w.CAFile}.ClientConfig()
		must(err)
	}
	client, err := clientv3.New(config)
	must(err)
	return client
}

// pause waits for a number of pauses, and returns false if the workload is stopping.
func (w *workload) pause(pauses float64) bool {
	select {
	case <-w.stopping:
		return false
	case <-time.After(time.Duration(pauses * w.PauseSeconds * float64(time.Second))):
		return true
	}
}

// call makes one call, records its outcome, and returns whether it succeeded.
func (w *workload) call(operation string, request func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(w.ctx, callTimeout)
	defer cancel()
	started := time.Now()
	if err := request(ctx); err != nil {
		w.violation("failed call", "%s after %.3f s: %v", operation, time.Since(started).Seconds(), err)
		return false
	}
	w.count(operation, time.Since(started))
	return true
}

func (w *workload) count(operation string, duration time.Duration) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.counts[operation]++
	w.slowest = max(w.slowest, duration)
}

func (w *workload) violation(kind, format string, arguments ...any) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	now, detail := float64(time.Now().UnixMicro())/1e6, fmt.Sprintf(format, arguments...)
	must(json.NewEncoder(os.Stdout).Encode(map[string]any{"time": now, "kind": kind, "detail": detail}))
}

func (w *workload) reportProgress() {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	must(json.NewEncoder(os.Stdout).Encode(map[string]any{"counts": w.counts, "slowest_seconds": w.slowest.Seconds()}))
}
