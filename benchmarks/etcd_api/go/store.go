// This file has the workloads that use etcd's official client.

package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"log"
	mathrand "math/rand/v2"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	listPrefix  = "/list/"
	putsPerFill = 100

	probeInterval = 20 * time.Millisecond
	probeLimit    = 30 * time.Second
)

var background = context.Background()

// pool holds the connections. Like etcd's benchmark tool, it assigns them to clients in rotation.
type pool []*clientv3.Client

func (p pool) of(client int) *clientv3.Client { return p[client%len(p)] }

// connect uses the default logger, whose warnings reveal retries.
func connect() pool { return connectWithLogger(nil) }

func connectWithLogger(logger *zap.Logger) pool {
	urls, connected := strings.Split(*endpoints, ","), make(pool, *connections)
	for i := range connected {
		connection, err := clientv3.New(clientv3.Config{Endpoints: []string{urls[i%len(urls)]}, TLS: tlsConfig(), Logger: logger})
		check(err)
		_, err = connection.Get(background, "connect") // The client connects on its first request.
		check(err)
		connected[i] = connection
	}
	return connected
}

func put() {
	connected := connect()
	measure(func(client, _ int) {
		_, err := connected.of(client).Put(background, fmt.Sprintf("%08d", mathrand.IntN(*keys)), string(randomValue()))
		check(err)
	})
}

// compareAndPut sends the transaction with which kube-apiserver updates an object. Each client updates its own key, so
// every comparison must succeed.
func compareAndPut() {
	connected, prefix, revisions := connect(), "/registry/"+rand.Text(), make([]int64, *clients)
	measure(func(client, number int) {
		key, connection := fmt.Sprintf("%s/%d", prefix, client), connected.of(client)
		if *rotate {
			connection = connected.of(number)
		}
		response, err := connection.Txn(background).
			If(clientv3.Compare(clientv3.ModRevision(key), "=", revisions[client])).
			Then(clientv3.OpPut(key, string(randomValue()))).
			Else(clientv3.OpGet(key)).
			Commit()
		check(err)
		if !response.Succeeded {
			log.Fatalf("the key %s is not at revision %d", key, revisions[client])
		}
		revisions[client] = response.Header.Revision
	})
}

// firstWrite prints "ready", waits for a line or the end of its input, and prints "written" as soon as a put succeeds.
// Failed requests are expected. It does not wait for earlier requests, because a member may hold them for seconds.
func firstWrite() {
	connected := connectWithLogger(zap.NewNop())
	fmt.Println("ready")
	bufio.NewScanner(os.Stdin).Scan()
	written, ticks, limit := make(chan struct{}), time.Tick(probeInterval), time.After(probeLimit)
	for number := 0; ; number++ {
		go func() {
			if _, err := connected.of(number).Put(background, "first-write", string(randomValue())); err == nil {
				written <- struct{}{}
			}
		}()
		select {
		case <-written:
			fmt.Println("written")
			return
		case <-limit:
			log.Fatalf("no write succeeded within %s", probeLimit)
		case <-ticks:
		}
	}
}

// watch measures the time from the first put to one key until every watcher has received every version in order. The
// watchers of a connection share one stream.
func watch() {
	connected, key := connect(), "/watched/"+rand.Text()
	var receiving sync.WaitGroup
	for watcher := range *watchers {
		responses := connected.of(watcher).Watch(background, key, clientv3.WithCreatedNotify())
		if first := <-responses; !first.Created || first.Err() != nil {
			log.Fatalf("a watcher was not created: %v", first.Err())
		}
		receiving.Go(func() { receiveVersions(responses, int64(*total)) })
	}
	began := time.Now()
	send(*total, func(client, _ int) {
		_, err := connected.of(client).Put(background, key, string(randomValue()))
		check(err)
	})
	receiving.Wait()
	report(*total**watchers, time.Since(began), 0)
}

func receiveVersions(responses clientv3.WatchChan, last int64) {
	var version int64
	for response := range responses {
		check(response.Err())
		for _, event := range response.Events {
			if version++; event.Kv.Version != version || len(event.Kv.Value) != *valueBytes {
				log.Fatalf("a watcher expected version %d, but received %v", version, event.Kv)
			}
		}
		if version == last {
			return
		}
	}
	log.Fatalf("a watcher was closed after %d of %d events", version, last)
}

func listKey(number int) string { return fmt.Sprintf("%s%08d", listPrefix, number) }

// fill writes the values that get and list read.
func fill() {
	connected := connect()
	send((*total+putsPerFill-1)/putsPerFill, func(client, batch int) {
		var puts []clientv3.Op
		for number := batch * putsPerFill; number < min((batch+1)*putsPerFill, *total); number++ {
			puts = append(puts, clientv3.OpPut(listKey(number), string(randomValue())))
		}
		_, err := connected.of(client).Txn(background).Then(puts...).Commit()
		check(err)
	})
}

// get reads one value at a time, linearizably.
func get() {
	connected := connect()
	measure(func(client, number int) {
		key, connection := listKey(number%*keys), connected.of(client)
		if *rotate {
			connection = connected.of(number)
		}
		response, err := connection.Get(background, key)
		check(err)
		if len(response.Kvs) != 1 || len(response.Kvs[0].Value) < *valueBytes {
			log.Fatalf("the key %s is missing, or has fewer than %d bytes", key, *valueBytes)
		}
	})
}

// list reads all values as kube-apiserver does: one page at a time, and all pages at the revision of the first page.
func list() {
	connection, end := connect()[0], clientv3.WithRange(clientv3.GetPrefixRangeEnd(listPrefix))
	start, revision, count, began := listPrefix, int64(0), 0, time.Now()
	for more := true; more; {
		page, err := connection.Get(background, start, end, clientv3.WithLimit(*pageSize), clientv3.WithRev(revision))
		check(err)
		for _, item := range page.Kvs {
			if string(item.Key) != listKey(count) || len(item.Value) != *valueBytes {
				log.Fatalf("expected the key %s, but received %s with %d bytes", listKey(count), item.Key, len(item.Value))
			}
			count++
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		start, more = listKey(count-1)+"\x00", page.More
	}
	if count != *total {
		log.Fatalf("the list has %d values instead of %d", count, *total)
	}
	report(count, time.Since(began), 0)
}
