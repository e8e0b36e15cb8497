package main

import (
	"context"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// watch starts to watch a key that does not exist yet. The versions of its events must be 1, 2, 3 and so on.
// The returned function waits for the event of a version.
func (w *workload) watch(name string) (expect func(version int64)) {
	responses := w.connect().Watch(w.ctx, w.Prefix+name, clientv3.WithCreatedNotify())
	created := <-responses
	must(created.Err())
	var received atomic.Int64
	var ended atomic.Bool
	go func() {
		var err error
		for response := range responses {
			err = response.Err()
			for _, event := range response.Events {
				w.count(name+" event", 0)
				if previous := received.Swap(event.Kv.Version); event.Kv.Version != previous+1 {
					w.violation("wrong event", "%s: version %d follows %d", name, event.Kv.Version, previous)
				}
			}
		}
		w.violation("ended watch", "%s: %v", name, err)
		ended.Store(true)
	}()
	return func(version int64) {
		deadline := time.Now().Add(callTimeout)
		for received.Load() < version && !ended.Load() {
			if time.Now().After(deadline) {
				w.violation("wrong event", "%s: the events end at version %d of %d", name, received.Load(), version)
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
}

func (w *workload) put(client *clientv3.Client, operation, name string, options ...clientv3.OpOption) bool {
	return w.call(operation, func(ctx context.Context) error {
		_, err := client.Put(ctx, w.Prefix+name, "value", options...)
		return err
	})
}

// putAndWatch writes and reads a watched key. Its version shows whether each put was applied exactly once.
func (w *workload) putAndWatch() {
	client, expect := w.connect(), w.watch("busy")
	var attempted, acknowledged int64
	for w.pause(1) {
		attempted++
		if w.put(client, "put", "busy") {
			acknowledged++
		}
		w.call("get", func(ctx context.Context) error {
			response, err := client.Get(ctx, w.Prefix+"busy")
			if err != nil {
				return err
			}
			var version int64
			if len(response.Kvs) > 0 {
				version = response.Kvs[0].Version
			}
			if version < acknowledged || version > attempted {
				w.violation("wrong result", "the version is %d after %d puts", version, acknowledged)
				attempted, acknowledged = version, version
			}
			return nil
		})
	}
	expect(acknowledged)
}

// watchIdleKey watches a key that changes only when the workload stops.
func (w *workload) watchIdleKey() {
	client, expect := w.connect(), w.watch("idle")
	w.count("idle watch", 0)
	<-w.stopping
	if w.put(client, "put", "idle") {
		expect(1)
	}
}

// transact updates a key with compare-and-swap. No other client writes the key, so every comparison must succeed.
func (w *workload) transact() {
	client, key := w.connect(), w.Prefix+"counter"
	var version, failures int64
	for w.pause(2) {
		w.call("transaction", func(ctx context.Context) error {
			unchanged := clientv3.Compare(clientv3.Version(key), "=", version)
			response, err := client.Txn(ctx).If(unchanged).Then(clientv3.OpPut(key, "value")).Commit()
			if err != nil {
				failures++
				return err
			}
			if !response.Succeeded && failures == 0 { // A failed call may have been applied.
				w.violation("wrong result", "the transaction did not find version %d", version)
			}
			version++
			return nil
		})
	}
}

// useLeases grants a lease, attaches a key, renews the lease and revokes it.
func (w *workload) useLeases() {
	client := w.connect()
	for w.pause(5) {
		var lease *clientv3.LeaseGrantResponse
		granted := w.call("grant", func(ctx context.Context) (err error) {
			lease, err = client.Grant(ctx, ttlSeconds)
			return err
		})
		if !granted {
			continue
		}
		w.put(client, "leased put", "leased", clientv3.WithLease(lease.ID))
		w.call("keepalive", func(ctx context.Context) error {
			_, err := client.KeepAliveOnce(ctx, lease.ID)
			return err
		})
		w.call("revoke", func(ctx context.Context) error {
			_, err := client.Revoke(ctx, lease.ID)
			return err
		})
	}
}
