// This file measures how long one client waits for another client's change. Client N uses endpoint N.

package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	mathrand "math/rand/v2"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const expirySeconds = 2 // This is etcd's minimum with the benchmark's election timeout.

// pause lets the members become idle. Its random part keeps the requests out of step with the heartbeats.
func pause() { time.Sleep(time.Duration(20_000+mathrand.IntN(15_000)) * time.Microsecond) }

// reportMedian prints the reciprocal of the median latency as the rate.
func reportMedian(latencies []time.Duration) {
	slices.Sort(latencies)
	count := len(latencies)
	report(count, latencies[count/2]*time.Duration(count), latencies[count*99/100])
}

func startWatch(client *clientv3.Client, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	events := client.Watch(context.Background(), key, append(options, clientv3.WithCreatedNotify())...)
	nextResponse(events)
	return events
}

func nextResponse(events clientv3.WatchChan) clientv3.WatchResponse {
	response, isOpen := <-events
	check(response.Err())
	if !isOpen {
		log.Fatal("the watch has ended")
	}
	return response
}

func putValue(client *clientv3.Client, key string, options ...clientv3.OpOption) {
	_, err := client.Put(background, key, string(randomValue()), options...)
	check(err)
}

func newMutex(client *clientv3.Client, name string) *concurrency.Mutex {
	session, err := concurrency.NewSession(client)
	check(err)
	return concurrency.NewMutex(session, name)
}

// event measures the time from the start of client 0's put until client 1 receives its event.
func event() {
	connected, key, latencies := connect(), rand.Text(), make([]time.Duration, *total)
	events, written := startWatch(connected.of(1), key), make(chan bool)
	for i := range latencies {
		pause()
		began := time.Now()
		go func() { putValue(connected.of(0), key); written <- true }()
		nextResponse(events)
		latencies[i] = time.Since(began)
		<-written
	}
	reportMedian(latencies)
}

// controllers measures the exchanges in which each of two clients puts a key after the event of the other's put.
func controllers() {
	connected, ping, pong := connect(), rand.Text(), rand.Text()
	pongs, pings := startWatch(connected.of(0), pong), startWatch(connected.of(1), ping)
	go func() {
		for {
			nextResponse(pings)
			putValue(connected.of(1), pong)
		}
	}()
	measure(func(_, _ int) {
		putValue(connected.of(0), ping)
		nextResponse(pongs)
	})
}

// lock measures how often the clients can acquire and release one lock.
func lock() {
	connected, name, mutexes := connect(), rand.Text(), make([]*concurrency.Mutex, *clients)
	for i := range mutexes {
		mutexes[i] = newMutex(connected.of(i), name)
	}
	measure(func(client, _ int) {
		check(mutexes[client].Lock(background))
		check(mutexes[client].Unlock(background))
	})
}

// handover measures the time from the start of a release until the waiting client holds the lock.
func handover() {
	connected, name, latencies := connect(), rand.Text(), make([]time.Duration, *total)
	holder, waiter := newMutex(connected.of(0), name), newMutex(connected.of(1), name)
	check(holder.Lock(background))
	acquired := make(chan time.Time)
	for i := range latencies {
		go func() { check(waiter.Lock(background)); acquired <- time.Now() }()
		pause()
		pause()
		began := time.Now()
		check(holder.Unlock(background))
		latencies[i] = (<-acquired).Sub(began)
		holder, waiter = waiter, holder
	}
	reportMedian(latencies)
}

// expiry measures the time from the earliest end of client 0's lease until client 1 receives the deletion of its key.
func expiry() {
	connected, prefix, ends := connect(), rand.Text(), map[string]time.Time{}
	events := startWatch(connected.of(1), prefix, clientv3.WithPrefix(), clientv3.WithFilterPut())
	began := time.Now()
	for i := range *total {
		pause()
		key := fmt.Sprint(prefix, i)
		ends[key] = time.Now().Add(expirySeconds * time.Second)
		lease, err := connected.of(0).Grant(background, expirySeconds)
		check(err)
		putValue(connected.of(0), key, clientv3.WithLease(lease.ID))
	}
	if time.Since(began) > expirySeconds*time.Second {
		log.Fatal("a lease ended before the last one was granted; lower --total")
	}
	var latencies []time.Duration
	for len(latencies) < *total {
		for _, deletion := range nextResponse(events).Events {
			latencies = append(latencies, time.Since(ends[string(deletion.Kv.Key)]))
		}
	}
	if slices.Min(latencies) < 0 {
		log.Fatal("a lease has expired early")
	}
	reportMedian(latencies)
}
