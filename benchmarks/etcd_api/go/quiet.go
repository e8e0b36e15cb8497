// This file has the quiet client of benchmarks/noisy_clients and benchmarks/partial_failures.

package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const (
	quietPrefix     = "/quiet/"
	quietKey        = quietPrefix + "key"
	quietListPrefix = quietPrefix + "list/"
	quietListKeys   = 20
)

var (
	quietInterval = flag.Duration("interval", 10*time.Millisecond, "the time between two requests of the quiet client")
	quietTimeout  = flag.Duration("timeout", 5*time.Second, "the timeout of each request of the quiet client")
	quietKinds    = flag.String("kinds", "put,get,list", "the requests that the quiet client sends in rotation")
	leaseSeconds  = flag.Int("lease-seconds", 3, "the TTL of the quiet client's leases")
	failover      = flag.Bool("failover", false, "let each connection of the quiet client use all endpoints, with the default retries")
)

// observation is a request or an event. If it failed, its duration is the time until the client gave up.
type observation struct {
	Kind         string  `json:"kind"`
	Member       int     `json:"member"`
	AtSeconds    float64 `json:"at_seconds"`
	Milliseconds float64 `json:"milliseconds"`
	Error        string  `json:"error,omitempty"`
}

// quietMember has the connection to one member, with one watch and one lock.
type quietMember struct {
	*clientv3.Client
	session  *concurrency.Session
	lockKey  string
	received map[time.Duration]bool
}

// quietClient identifies each put by the time from `began` to its start, which is also the value that it writes.
type quietClient struct {
	sync.Mutex
	began        time.Time
	members      []quietMember
	observations []observation
	acknowledged []time.Duration
	deletedKeys  map[string]bool
}

// quiet prints "ready", sends requests until its standard input is closed, and then prints its observations. A request
// never waits for an earlier request, so a stall affects as many samples as its length warrants.
//
// With --failover, a connection receives the other endpoints only after its streams are open. Each member therefore
// starts with exactly one watch and one lease, instead of a random share.
func quiet() {
	client := &quietClient{deletedKeys: map[string]bool{}}
	for number, url := range strings.Split(*endpoints, ",") {
		client.members = append(client.members, connectAndLock(number, url))
	}
	for number := range quietListKeys {
		_, err := client.members[0].Put(background, fmt.Sprint(quietListPrefix, number), string(randomValue()))
		check(err)
	}
	client.began = time.Now()
	for number, member := range client.members {
		responses := member.watch(clientv3.WithCreatedNotify())
		first := <-responses
		if !first.Created || first.Err() != nil {
			log.Fatalf("a watcher was not created: %v", first.Err())
		}
		go client.follow(number, responses, first.Header.Revision)
		if *failover {
			member.SetEndpoints(strings.Split(*endpoints, ",")...)
		}
	}
	running, stop := context.WithCancel(background)
	go func() {
		io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	fmt.Println("ready")

	var requests sync.WaitGroup
	kinds := strings.Split(*quietKinds, ",")
	for number := 0; running.Err() == nil; number++ {
		requests.Go(func() { client.request(kinds[number%len(kinds)], number/len(kinds)%len(client.members)) })
		time.Sleep(time.Duration(number+1)*(*quietInterval) - time.Since(client.began))
	}
	deadline := time.Now().Add(*quietTimeout)
	requests.Wait()
	for len(client.missingEvents()) > 0 && time.Now().Before(deadline) {
		time.Sleep(*quietInterval)
	}
	client.print()
}

func connectAndLock(number int, url string) quietMember {
	config := clientv3.Config{
		Endpoints:   []string{url},
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dialFromSource)},
		Logger:      zap.NewNop(),
	}
	if !*failover {
		config.MaxUnaryRetries = 1 // This is the number of attempts. A retry would hide a failed read.
	}
	connection, err := clientv3.New(config)
	check(err)
	session, err := concurrency.NewSession(connection, concurrency.WithTTL(*leaseSeconds))
	check(err)
	lock := concurrency.NewMutex(session, fmt.Sprint(quietPrefix, "lock/", number))
	check(lock.Lock(background))
	return quietMember{connection, session, lock.Key(), map[time.Duration]bool{}}
}

func (c *quietClient) observe(kind string, member int, start time.Duration, err error) observation {
	observed := observation{kind, member, start.Seconds(), (time.Since(c.began) - start).Seconds() * 1000, ""}
	if err != nil {
		observed.Error = err.Error()
	}
	return observed
}

func (c *quietClient) request(kind string, member int) {
	ctx, cancel := context.WithTimeout(background, *quietTimeout)
	defer cancel()
	start := time.Since(c.began)
	response, err := c.members[member].Do(ctx, map[string]clientv3.Op{
		"put":  clientv3.OpPut(quietKey, fmt.Sprintf("%0*d", *valueBytes, int64(start))),
		"get":  clientv3.OpGet(quietKey),
		"list": clientv3.OpGet(quietListPrefix, clientv3.WithPrefix()),
	}[kind])
	if err == nil && kind == "list" && len(response.Get().Kvs) != quietListKeys {
		err = fmt.Errorf("the list has %d keys instead of %d", len(response.Get().Kvs), quietListKeys)
	}
	c.Lock()
	defer c.Unlock()
	c.observations = append(c.observations, c.observe(kind, member, start, err))
	if err == nil && kind == "put" {
		c.acknowledged = append(c.acknowledged, start)
	}
}

// watch opens a watch. With --failover, a member without a leader must cancel it, as kube-apiserver also demands.
func (m quietMember) watch(option clientv3.OpOption) clientv3.WatchChan {
	ctx := background
	if *failover {
		ctx = clientv3.WithRequireLeader(ctx)
	}
	return m.Watch(ctx, quietPrefix, clientv3.WithPrefix(), option)
}

// follow records the events after `revision`. With --failover, it resumes a canceled watch.
func (c *quietClient) follow(member int, responses clientv3.WatchChan, revision int64) {
	revision = c.receive(member, responses, revision)
	for *failover {
		time.Sleep(*quietInterval)
		revision = c.receive(member, c.members[member].watch(clientv3.WithRev(revision+1)), revision)
	}
}

// receive records events until the watch ends, and returns the revision that it has reached.
func (c *quietClient) receive(member int, responses clientv3.WatchChan, revision int64) int64 {
	for response := range responses {
		c.Lock()
		for _, event := range response.Events {
			revision = event.Kv.ModRevision
			if event.Type == clientv3.EventTypeDelete {
				c.deletedKeys[string(event.Kv.Key)] = true
			} else if string(event.Kv.Key) == quietKey {
				start, err := strconv.ParseInt(string(event.Kv.Value), 10, 64)
				check(err)
				c.members[member].received[time.Duration(start)] = true
				c.observations = append(c.observations, c.observe("event", member, time.Duration(start), nil))
			}
		}
		c.Unlock()
	}
	return revision
}

func (c *quietClient) missingEvents() (missing []observation) {
	c.Lock()
	defer c.Unlock()
	for number, member := range c.members {
		for _, start := range c.acknowledged {
			if !member.received[start] {
				missing = append(missing, c.observe("event", number, start, fmt.Errorf("the event did not arrive")))
			}
		}
	}
	return missing
}

func (c *quietClient) print() {
	missing, lostLeases := c.missingEvents(), 0
	c.Lock()
	defer c.Unlock()
	for _, member := range c.members {
		if member.session.Ctx().Err() != nil || c.deletedKeys[member.lockKey] {
			lostLeases++
		}
	}
	printJSON(map[string]any{
		"observations":       append(c.observations, missing...),
		"lost_leases":        lostLeases,
		"began_unix_seconds": float64(c.began.UnixMicro()) / 1e6,
	})
}
