// This file has the noisy clients of benchmarks/noisy_clients. Each client ends when --total requests have succeeded or
// --duration has passed. It counts errors instead of exiting. The lists and the watchers use the keys that fill writes.

package main

import (
	"fmt"
	"log"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
)

const (
	bulkPuts      = 128
	nestedWidth   = 64
	nestedKeySets = 8

	// These are the numbers of the fields of a WatchResponse.
	createdField, canceledField, eventsField = 3, 4, 11
)

var listStart, listEnd = []byte(listPrefix), []byte(clientv3.GetPrefixRangeEnd(listPrefix))

type tally struct {
	sync.Mutex
	completed atomic.Int64
	errors    map[string]int
}

// runNoisy prints the tally when `work` has returned or the time is over. Requests in progress are then abandoned.
func runNoisy(expected int, work func(*tally)) {
	counts, done, began := &tally{errors: map[string]int{}}, make(chan struct{}), time.Now()
	go func() {
		work(counts)
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(*duration):
	}
	counts.Lock()
	printJSON(map[string]any{
		"expected":  expected,
		"completed": counts.completed.Load(),
		"seconds":   time.Since(began).Seconds(),
		"errors":    counts.errors,
	})
}

func (t *tally) countError(err error) {
	t.Lock()
	defer t.Unlock()
	t.errors[fmt.Sprintf("%s: %.100s", status.Code(err), status.Convert(err).Message())]++
}

// call repeats a request until it succeeds, with pauses of 100 to 300 ms. It returns the size of the response.
func (t *tally) call(connection *grpc.ClientConn, method string, request []byte) (size int) {
	for {
		err := connection.Invoke(background, "/etcdserverpb.KV/"+method, request, func(response mem.BufferSlice) {
			size = response.Len()
		})
		if err == nil {
			return size
		}
		t.countError(err)
		time.Sleep(100*time.Millisecond + rand.N(200*time.Millisecond))
	}
}

// flood encodes `variants` requests in advance, and sends them in rotation. Without --total, only the time ends it.
func flood(method string, variants, minResponseBytes int, build func(key string) []byte) {
	connected, requests := connectRaw(), make([][]byte, variants)
	for i := range requests {
		requests[i] = build(fmt.Sprintf("/noisy/keys/%04d", i))
	}
	runNoisy(*total, func(counts *tally) {
		var next atomic.Int64
		var running sync.WaitGroup
		for client := range *clients {
			running.Go(func() {
				for number := int(next.Add(1)); *total == 0 || number <= *total; number = int(next.Add(1)) {
					size := counts.call(connected[client%len(connected)], method, requests[number%variants])
					if size < minResponseBytes {
						log.Fatalf("a response has %d bytes instead of at least %d", size, minResponseBytes)
					}
					counts.completed.Add(1)
				}
			})
		}
		running.Wait()
	})
}

func noisyLists() {
	flood("Range", 1, *keys**valueBytes, func(string) []byte {
		return encode(&pb.RangeRequest{Key: listStart, RangeEnd: listEnd})
	})
}

func noisyPuts() {
	flood("Put", *clients, 0, func(key string) []byte {
		return encode(&pb.PutRequest{Key: []byte(key), Value: randomValue()})
	})
}

func transactionOfPuts(prefix string, count int) *pb.TxnRequest {
	txn := &pb.TxnRequest{}
	for i := range count {
		request := &pb.PutRequest{Key: fmt.Appendf(nil, "%s/%03d", prefix, i), Value: randomValue()}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: request}})
	}
	return txn
}

func noisyBulk() {
	flood("Txn", *clients, bulkPuts, func(prefix string) []byte { return encode(transactionOfPuts(prefix, bulkPuts)) })
}

func noisyNested() {
	flood("Txn", nestedKeySets, nestedWidth*nestedWidth, func(prefix string) []byte {
		outer := &pb.TxnRequest{}
		for i := range nestedWidth {
			inner := transactionOfPuts(fmt.Sprintf("%s/%02d", prefix, i), nestedWidth)
			outer.Success = append(outer.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: inner}})
		}
		return encode(outer)
	})
}

// noisyWatchers creates --total watchers of one prefix on --clients streams, deletes the prefix, and counts the events.
func noisyWatchers() {
	connected := connectRaw()
	runNoisy(*total**keys, func(counts *tally) {
		var creating, receiving sync.WaitGroup
		creating.Add(*clients)
		for client := range *clients {
			receiving.Go(func() {
				created := sync.OnceFunc(creating.Done)
				defer created()
				if err := counts.watch(connected[client%len(connected)], (*total+client) / *clients, created); err != nil {
					counts.countError(err)
				}
			})
		}
		creating.Wait()
		counts.call(connected[0], "DeleteRange", encode(&pb.DeleteRangeRequest{Key: listStart, RangeEnd: listEnd}))
		receiving.Wait()
	})
}

// watch runs one stream, until each of its watchers has been canceled or has received an event for every key.
func (t *tally) watch(connection *grpc.ClientConn, count int, created func()) error {
	description := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream, err := connection.NewStream(background, description, "/etcdserverpb.Watch/Watch")
	if err != nil {
		return err
	}
	create := &pb.WatchCreateRequest{Key: listStart, RangeEnd: listEnd}
	request := encode(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	var fields [eventsField + 1]int
	for sent := 0; fields[eventsField] < (count-fields[canceledField])**keys; {
		// Like etcd's client, the stream creates its next watcher when the previous watcher has been confirmed.
		if fields[createdField] == count {
			created()
		} else if fields[createdField] == sent {
			stream.SendMsg(request) // RecvMsg reports the error.
			sent++
		}
		before := fields
		if err := stream.RecvMsg(func(response mem.BufferSlice) { countFields(response, fields[:]) }); err != nil {
			return err
		}
		t.completed.Add(int64(fields[eventsField] - before[eventsField]))
		if fields[canceledField] > before[canceledField] {
			t.countError(fmt.Errorf("a watcher was canceled"))
		}
	}
	return nil
}

// countFields adds the occurrences of each top-level field of a message to `counts`.
func countFields(message mem.BufferSlice, counts []int) {
	buffer := message.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buffer.Free()
	for rest := buffer.ReadOnlyData(); len(rest) > 0; {
		number, _, size := protowire.ConsumeField(rest)
		check(protowire.ParseError(size))
		counts[number]++
		rest = rest[size:]
	}
}
