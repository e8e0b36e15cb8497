// This file has the watches of kube-apiserver, and compares their events with the acknowledged writes.

package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const progressPeriod = 100 * time.Millisecond

// A change is a write with its scheduled time, or an event with its time of arrival.
type change struct {
	previous   int64 // the previous revision of the key, or 0
	valueBytes int
	at         time.Time
}

type cacheWatch struct {
	client    *resourceClient
	after     int64 // The watch starts after this revision.
	opened    time.Time
	stream    grpc.ClientStream
	sending   sync.Mutex
	lastEvent atomic.Int64
	progress  atomic.Int64
	received  map[int64]change // indexed by revision, and owned by `receive` until it returns
}

func openWatch(ctx context.Context, client *resourceClient, member int, after int64) (*cacheWatch, error) {
	description := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	connection := client.members[member%len(client.members)]
	stream, err := connection.NewStream(clientv3.WithRequireLeader(ctx), description, "/etcdserverpb.Watch/Watch")
	if err != nil {
		return nil, err
	}
	w := &cacheWatch{client: client, after: after, opened: time.Now(), stream: stream, received: map[int64]change{}}
	w.lastEvent.Store(after)
	w.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key: client.prefix(), RangeEnd: client.end(), StartRevision: after + 1, ProgressNotify: true, PrevKv: true,
	}}})
	_, err = w.next()
	return w, err
}

func (w *cacheWatch) send(request *pb.WatchRequest) {
	w.sending.Lock()
	defer w.sending.Unlock()
	w.stream.SendMsg(encode(request)) // RecvMsg reports the error.
}

func (w *cacheWatch) next() (response pb.WatchResponse, err error) {
	if err = w.stream.RecvMsg(decodeInto(&response)); response.Canceled {
		err = fmt.Errorf("a watch was canceled: %s", response.CancelReason)
	}
	return response, err
}

// receive runs until the stream fails or is canceled. Each write of the load changes one key, so revisions are unique.
func (w *cacheWatch) receive() error {
	for {
		response, err := w.next()
		if err != nil {
			return err
		}
		if len(response.Events) == 0 {
			w.progress.Store(response.Header.Revision)
		}
		for _, event := range response.Events {
			if w.lastEvent.Swap(event.Kv.ModRevision) >= event.Kv.ModRevision {
				return errors.New("an event was repeated or out of order")
			}
			arrived := change{valueBytes: len(event.Kv.Value), at: time.Now()}
			if event.PrevKv != nil {
				arrived.previous = event.PrevKv.ModRevision
			}
			w.received[event.Kv.ModRevision] = arrived
		}
	}
}

// awaitFresh requests progress until the watch has the current revision, as a consistent read of the watch cache does.
func (w *cacheWatch) awaitFresh(deadline time.Time) error {
	revision, err := w.client.currentRevision()
	for ; max(w.lastEvent.Load(), w.progress.Load()) < revision; time.Sleep(progressPeriod) {
		if time.Now().After(deadline) {
			return errors.New("a watch did not report its progress")
		}
		w.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
	}
	return err
}

// verify reports the delay or the error of each write's event. A delay does not include time before the watch opened.
func (w *cacheWatch) verify(written map[int64]change, report func(time.Duration, error)) {
	for revision, write := range written {
		switch event, arrived := w.received[revision]; {
		case revision <= w.after:
		case !arrived:
			report(time.Since(write.at), errors.New("an event is missing"))
		case event.previous != write.previous || event.valueBytes != write.valueBytes:
			report(event.at.Sub(write.at), errors.New("an event differs from its write"))
		default:
			report(min(event.at.Sub(write.at), event.at.Sub(w.opened)), nil)
		}
	}
}
