package main

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// newMutex returns a mutex with its own client and session. The session's lease must outlive the workload.
func (w *workload) newMutex(name, role string) (*concurrency.Mutex, *clientv3.Client) {
	client := w.connect()
	session, err := concurrency.NewSession(client, concurrency.WithTTL(ttlSeconds), concurrency.WithContext(w.ctx))
	must(err)
	go func() {
		<-session.Done()
		w.violation("lost lease", "the session of the %s ended", role)
	}()
	return concurrency.NewMutex(session, w.Prefix+name), client
}

// holdLock holds a lock until the workload stops. An idle standby waits all that time, and must then get the lock.
func (w *workload) holdLock() {
	holder, client := w.newMutex("held", "holder")
	must(holder.Lock(w.ctx))
	var released atomic.Bool
	standby, _ := w.newMutex("held", "standby")
	finished := make(chan struct{})
	go func() {
		defer close(finished)
		if err := standby.Lock(w.ctx); err != nil {
			w.violation("failed call", "the standby's lock: %v", err)
		} else if !released.Load() {
			w.violation("lost lock", "the standby got the lock before the holder released it")
		} else {
			w.call("takeover", standby.Unlock)
		}
	}()
	for queued := false; !queued && w.pause(1); {
		response, err := client.Get(w.ctx, w.Prefix+"held/", clientv3.WithPrefix())
		must(err)
		queued = response.Count == 2
	}
	for held := true; held && w.pause(5); {
		w.call("fenced put", func(ctx context.Context) error {
			response, err := client.Txn(ctx).If(holder.IsOwner()).Then(clientv3.OpPut(w.Prefix+"fenced", "")).Commit()
			if err == nil && !response.Succeeded {
				held = false
				w.violation("lost lock", "the holder's key no longer exists")
			}
			return err
		})
	}
	released.Store(true)
	if w.call("unlock", holder.Unlock) {
		select {
		case <-finished:
		case <-time.After(callTimeout):
			w.violation("failed call", "the standby did not get the released lock")
		}
	}
}

// contend passes a lock between two clients.
func (w *workload) contend() {
	var holders atomic.Int32
	var contenders sync.WaitGroup
	for range 2 {
		contenders.Go(func() {
			mutex, _ := w.newMutex("contended", "contender")
			for w.pause(1) {
				if !w.call("lock", mutex.Lock) {
					continue
				}
				if holders.Add(1) > 1 {
					w.violation("lost lock", "two contenders hold the lock")
				}
				w.pause(5)
				holders.Add(-1)
				w.call("unlock", mutex.Unlock)
			}
		})
	}
	contenders.Wait()
}
