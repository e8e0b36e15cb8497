// This file sends the requests of kube-apiserver, as benchmarks/kubernetes_load/recording.json has them. It never
// retries a request.

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// A resource is a kind of Kubernetes object. The resources after these four have no objects, but they are watched.
type resource int

const (
	events resource = iota // kube-apiserver neither caches nor watches events.
	pods
	nodes
	nodeLeases
)

const (
	maxInFlight     = 600 // the sum of --max-requests-inflight and --max-mutating-requests-inflight
	eventTTLSeconds = 3660
	eventsPerLease  = 1000
	leaseReuse      = time.Minute
	bulkTimeout     = time.Minute
)

func (r resource) prefix() []byte {
	if r > nodeLeases {
		return fmt.Appendf(nil, "/registry/other-%d/", r)
	}
	return []byte("/registry/" + [...]string{"events", "pods", "minions", "leases"}[r] + "/")
}

func (r resource) end() []byte { return []byte(clientv3.GetPrefixRangeEnd(string(r.prefix()))) }

func decodeInto(response proto.Message) func(mem.BufferSlice) {
	return func(encoded mem.BufferSlice) {
		buffer := encoded.MaterializeToBuffer(mem.DefaultBufferPool())
		defer buffer.Free()
		check(proto.Unmarshal(buffer.ReadOnlyData(), response))
	}
}

// A resourceClient has one connection to each member, and uses the connections in rotation, as etcd's client does.
type resourceClient struct {
	resource
	members []*grpc.ClientConn
	calls   atomic.Int64
}

func (c *resourceClient) call(deadline time.Time, method string, request, response proto.Message) error {
	ctx, cancel := context.WithDeadline(background, deadline)
	defer cancel()
	member := c.members[int(c.calls.Add(1))%len(c.members)]
	return member.Invoke(ctx, "/etcdserverpb."+method, encode(request), decodeInto(response))
}

func (c *resourceClient) bulkCall(method string, request, response proto.Message) error {
	return c.call(time.Now().Add(bulkTimeout), method, request, response)
}

func (c *resourceClient) currentRevision() (int64, error) {
	var response pb.RangeResponse
	prefix := c.prefix()
	err := c.bulkCall("KV/Range", &pb.RangeRequest{Key: prefix[:len(prefix)-1], Limit: 1}, &response)
	return response.Header.GetRevision(), err
}

// list reads all objects at one revision, in pages of --page-size.
func (c *resourceClient) list() (revision, count int64, err error) {
	request := pb.RangeRequest{Key: c.prefix(), RangeEnd: c.end(), Limit: *pageSize}
	for expected := int64(0); ; {
		var page pb.RangeResponse
		if err := c.bulkCall("KV/Range", &request, &page); err != nil {
			return 0, 0, err
		}
		if request.Revision == 0 {
			request.Revision, expected = page.Header.Revision, page.Count
		}
		if count += int64(len(page.Kvs)); page.More != (count < expected) || count > expected {
			return 0, 0, errors.New("the pages of a list do not add up to its count")
		}
		if !page.More {
			return request.Revision, count, nil
		}
		request.Key = append(page.Kvs[len(page.Kvs)-1].Key, 0)
	}
}

type apiServer struct {
	clients  []*resourceClient // indexed by resource
	inFlight chan struct{}

	leaseLock    sync.Mutex
	lease        int64
	leaseUses    int
	leaseGranted time.Time
}

func newAPIServer(watchedResources int) *apiServer {
	security := insecure.NewCredentials()
	if config := tlsConfig(); config != nil {
		security = credentials.NewTLS(config)
	}
	server := &apiServer{inFlight: make(chan struct{}, maxInFlight)}
	for kind := range resource(1 + watchedResources) {
		client := &resourceClient{resource: kind}
		for url := range strings.SplitSeq(*endpoints, ",") {
			_, address, _ := strings.Cut(url, "://")
			connection, err := grpc.NewClient(
				"passthrough:///"+address,
				grpc.WithTransportCredentials(security),
				grpc.WithNoProxy(),
				grpc.WithDefaultCallOptions(grpc.ForceCodecV2(rawCodec{}), grpc.MaxCallRecvMsgSize(math.MaxInt32)),
			)
			check(err)
			connection.Connect()
			client.members = append(client.members, connection)
		}
		server.clients = append(server.clients, client)
	}
	return server
}

func (s *apiServer) close() {
	for _, client := range s.clients {
		for _, connection := range client.members {
			check(connection.Close())
		}
	}
}

func (s *apiServer) eventLease(deadline time.Time) (int64, error) {
	s.leaseLock.Lock()
	defer s.leaseLock.Unlock()
	if s.leaseUses == eventsPerLease || time.Since(s.leaseGranted) > leaseReuse {
		request, response := pb.LeaseGrantRequest{TTL: eventTTLSeconds}, pb.LeaseGrantResponse{}
		if err := s.clients[events].call(deadline, "Lease/LeaseGrant", &request, &response); err != nil {
			return 0, err
		}
		s.lease, s.leaseUses, s.leaseGranted = response.ID, 0, time.Now()
	}
	s.leaseUses++
	return s.lease, nil
}

func putOperation(key, value []byte, lease int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value, Lease: lease}}}
}

func deleteOperation(key []byte) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}
}

// ifUnchanged returns the transaction that creates an object if `revision` is 0, and otherwise updates or deletes it.
func ifUnchanged(key []byte, revision int64, operation *pb.RequestOp) *pb.TxnRequest {
	compare := &pb.Compare{Key: key, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision}}
	request := &pb.TxnRequest{Compare: []*pb.Compare{compare}, Success: []*pb.RequestOp{operation}}
	if revision != 0 {
		request.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}}
	}
	return request
}
