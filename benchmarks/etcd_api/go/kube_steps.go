// This file has the workload "kubernetes", which benchmarks/kubernetes_load controls with lines of JSON.
//
// The program reads a model, fills the store and prints "filled". For each plan that it then reads, it opens the
// watches, prints "started", runs the load and prints a result. The schedule never waits for a response.

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	kubeTimeout       = 20 * time.Second
	maxBacklogSeconds = 3
	countPeriod       = 96 * time.Second // kube-apiserver counts the objects of each resource every 60 to 132 seconds.
)

// kubePlan and kubeResult are the classes Plan and Outcome of benchmarks/kubernetes_load/model.py.
type kubePlan struct {
	Multiple, Seconds   float64
	Restart, MayAbandon bool
}

type kubeResult struct {
	P99Ms           map[string]float64
	Samples, Errors map[string]int
	ListSeconds     float64
	Listed          int64
}

type kubeStep struct {
	*kubeCluster
	kubePlan
	serving            atomic.Int64 // the number of API servers that are not restarting
	working, receiving sync.WaitGroup
	abandoned          chan struct{}

	lock      sync.Mutex // protects the fields below
	result    kubeResult
	watches   []*cacheWatch
	latencies map[string][]time.Duration
	written   map[resource]map[int64]change
	lastWrite map[resource]int64
}

func kubernetesLoad() {
	debug.SetGCPercent(400)
	input, model := json.NewDecoder(os.Stdin), kubeModel{}
	input.DisallowUnknownFields()
	check(input.Decode(&model))
	cluster := newKubeCluster(model)
	fmt.Println("filled")
	for input.More() {
		step := kubeStep{
			kubeCluster: cluster,
			abandoned:   make(chan struct{}),
			result:      kubeResult{P99Ms: map[string]float64{}, Samples: map[string]int{}, Errors: map[string]int{}},
			latencies:   map[string][]time.Duration{},
			written:     map[resource]map[int64]change{events: {}, pods: {}, nodes: {}, nodeLeases: {}},
			lastWrite:   map[resource]int64{},
		}
		check(input.Decode(&step.kubePlan))
		step.run()
		printJSON(step.result)
	}
}

func (s *kubeStep) run() {
	ctx, closeWatches := context.WithCancel(background)
	revision, serving := s.awaitMembers(), len(s.servers)
	if s.Restart {
		serving--
	}
	s.serving.Store(int64(serving))
	for kind := pods; int(kind) <= s.WatchedResources; kind++ {
		for server := range serving {
			s.watch(ctx, server, kind, revision)
		}
	}
	fmt.Println("started")
	s.countObjects()
	if s.Restart {
		s.working.Go(func() { s.restart(ctx, serving) })
	} else {
		s.after(s.Seconds/10, func() error {
			return s.servers[0].clients[events].bulkCall("KV/Compact", &pb.CompactionRequest{Revision: revision}, &pb.CompactionResponse{})
		})
	}
	s.countError(s.schedule())
	s.working.Wait()
	s.awaitEvents()
	closeWatches()
	s.receiving.Wait()
	s.summarize()
}

// awaitMembers returns the current revision once every member has applied the writes of the previous step.
func (s *kubeStep) awaitMembers() (revision int64) {
	client, deadline := s.servers[0].clients[pods], time.Now().Add(bulkTimeout)
	for responses := 0; responses < len(client.members); {
		var err error
		if revision, err = client.currentRevision(); err == nil {
			responses++
		} else if responses = 0; time.Now().After(deadline) {
			check(fmt.Errorf("the cluster did not recover from the previous step: %w", err))
		}
		time.Sleep(progressPeriod)
	}
	return revision
}

// schedule starts the activities as a Poisson process, which is the same for every system. It outlasts a restart.
func (s *kubeStep) schedule() error {
	names, rate := slices.Sorted(maps.Keys(s.Rates)), 0.0
	var cumulative []float64
	for _, name := range names {
		rate += s.Rates[name] * s.Multiple
		cumulative = append(cumulative, rate)
	}
	var backlog atomic.Int64
	random, began := rand.New(rand.NewPCG(*seed, 0)), time.Now()
	for at := 0.0; at < s.Seconds || int(s.serving.Load()) < len(s.servers); at += random.ExpFloat64() / rate {
		due := began.Add(time.Duration(at * float64(time.Second)))
		time.Sleep(time.Until(due))
		if float64(backlog.Add(1)) > maxBacklogSeconds*rate && s.MayAbandon {
			close(s.abandoned)
			return errors.New("the step was abandoned, because the cluster fell behind")
		}
		choice, _ := slices.BinarySearch(cumulative, random.Float64()*rate)
		name, server := names[choice], s.servers[random.Int64()%s.serving.Load()]
		sequence := s.started[name]
		s.started[name]++
		s.working.Go(func() {
			s.perform(name, sequence, server, due)
			backlog.Add(-1)
		})
	}
	return nil
}

// after runs a task after a delay, unless the step has been abandoned by then.
func (s *kubeStep) after(seconds float64, task func() error) {
	s.working.Go(func() {
		select {
		case <-time.After(time.Duration(seconds * float64(time.Second))):
			s.countError(task())
		case <-s.abandoned:
		}
	})
}

// countObjects schedules the API servers' counts. The store counts events, and a watch cache counts any other resource.
func (s *kubeStep) countObjects() {
	s.after(s.Seconds/2, func() error {
		request := pb.RangeRequest{Key: events.prefix(), RangeEnd: events.end(), CountOnly: true}
		return s.servers[0].clients[events].bulkCall("KV/Range", &request, &pb.RangeResponse{})
	})
	for i, watch := range s.watches {
		for at := countPeriod.Seconds() * float64(i) / float64(len(s.watches)); at < s.Seconds; at += countPeriod.Seconds() {
			s.after(at, func() error { return watch.awaitFresh(time.Now().Add(kubeTimeout)) })
		}
	}
}

// restart replaces an API server. The new server lists all cached resources concurrently, and then watches them.
func (s *kubeStep) restart(ctx context.Context, server int) {
	s.servers[server].close()
	began := time.Now()
	s.servers[server] = newAPIServer(s.WatchedResources)
	var listing sync.WaitGroup
	var failed atomic.Bool
	for _, client := range s.servers[server].clients[pods:] {
		listing.Go(func() {
			revision, count, err := client.list()
			if s.countError(err); err != nil {
				failed.Store(true)
				return
			}
			atomic.AddInt64(&s.result.Listed, count)
			s.watch(ctx, server, client.resource, revision)
		})
	}
	if listing.Wait(); !failed.Load() {
		s.result.ListSeconds = time.Since(began).Seconds()
	}
	s.serving.Add(1)
}

func (s *kubeStep) watch(ctx context.Context, server int, kind resource, after int64) {
	watch, err := openWatch(ctx, s.servers[server].clients[kind], server+int(kind), after)
	if s.countError(err); err != nil {
		return
	}
	s.receiving.Go(func() {
		if err := watch.receive(); ctx.Err() == nil {
			s.countError(err)
		}
	})
	s.lock.Lock()
	defer s.lock.Unlock()
	s.watches = append(s.watches, watch)
}

func (s *kubeStep) awaitEvents() {
	deadline := time.Now().Add(kubeTimeout)
	for _, watch := range s.watches {
		for watch.lastEvent.Load() < s.lastWrite[watch.client.resource] && time.Now().Before(deadline) {
			time.Sleep(10 * time.Millisecond)
		}
	}
}

func (s *kubeStep) summarize() {
	for _, watch := range s.watches {
		watch.verify(s.written[watch.client.resource], func(delay time.Duration, err error) { s.observe("events", delay, err) })
	}
	for group, latencies := range s.latencies {
		slices.Sort(latencies)
		s.result.Samples[group], s.result.P99Ms[group] = len(latencies), latencies[len(latencies)*99/100].Seconds()*1000
	}
}

func (s *kubeStep) countError(err error) {
	if err != nil {
		s.lock.Lock()
		defer s.lock.Unlock()
		s.result.Errors[err.Error()]++
	}
}

func (s *kubeStep) observe(group string, latency time.Duration, err error) {
	s.countError(err)
	s.lock.Lock()
	defer s.lock.Unlock()
	s.latencies[group] = append(s.latencies[group], latency)
}

func (s *kubeStep) expectEvent(kind resource, revision int64, write change) {
	s.lock.Lock()
	defer s.lock.Unlock()
	s.written[kind][revision], s.lastWrite[kind] = write, max(s.lastWrite[kind], revision)
}
