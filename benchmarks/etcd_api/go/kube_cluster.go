// This file has the objects of a synthetic Kubernetes cluster, and the activities that change them.

package main

import (
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	podsPerNamespace = 3000
	objectsPerFill   = 50
	scatter          = 1_000_003 // Multiples of this prime visit all objects, but not in the order of their keys.
)

// kubeModel is the class Model of benchmarks/kubernetes_load/model.py.
type kubeModel struct {
	Nodes, Pods, Events, WatchedResources int
	ValueBytes                            map[string]int
	Rates                                 map[string]float64
}

type kubeObject struct {
	sync.Mutex
	revision   int64
	generation int  // A replaced Pod gets a new name.
	uncertain  bool // A request has failed, so the revision must be read again.
}

type kubeCluster struct {
	kubeModel
	servers [3]*apiServer
	objects [nodeLeases + 1][]kubeObject
	started map[string]int // the number of activities of each name
	noise   []byte
}

func newKubeCluster(model kubeModel) *kubeCluster {
	c := &kubeCluster{kubeModel: model, started: map[string]int{}, noise: make([]byte, 32<<20)}
	rand.Read(c.noise)
	for i := range c.servers {
		c.servers[i] = newAPIServer(c.WatchedResources)
	}
	c.fill(pods, c.Pods, "update pod status", nil)
	c.fill(nodes, c.Nodes, "update node status", nil)
	c.fill(nodeLeases, c.Nodes, "renew node lease", nil)
	var leases []int64
	for first := 0; first < c.Events; first += eventsPerLease { // These events expire evenly over the next hour.
		var response pb.LeaseGrantResponse
		request := pb.LeaseGrantRequest{TTL: int64(60 + 3600*first/c.Events)}
		check(c.servers[0].clients[events].bulkCall("Lease/LeaseGrant", &request, &response))
		leases = append(leases, response.ID)
	}
	c.fill(events, c.Events, "create event", leases)
	return c
}

func (c *kubeCluster) fill(kind resource, count int, action string, leases []int64) {
	c.objects[kind] = make([]kubeObject, count)
	send((count+objectsPerFill-1)/objectsPerFill, func(_, batch int) {
		request, response, first, lease := pb.TxnRequest{}, pb.TxnResponse{}, batch*objectsPerFill, int64(0)
		if leases != nil {
			lease = leases[first/eventsPerLease]
		}
		for number := first; number < min(first+objectsPerFill, count); number++ {
			request.Success = append(request.Success, putOperation(c.key(kind, number, 0), c.value(action), lease))
		}
		check(c.servers[0].clients[kind].bulkCall("KV/Txn", &request, &response))
		for i := range request.Success {
			c.objects[kind][first+i].revision = response.Header.Revision
		}
	})
}

func (c *kubeCluster) key(kind resource, number, generation int) []byte {
	switch kind {
	case nodes:
		return fmt.Appendf(kind.prefix(), "node-%05d", number)
	case nodeLeases:
		return fmt.Appendf(kind.prefix(), "kube-node-lease/node-%05d", number)
	}
	return fmt.Appendf(kind.prefix(), "namespace-%03d/web-%010d-%05d", number/podsPerNamespace, number, generation)
}

// value returns random bytes of the size that kube-apiserver stored in the recorded action.
func (c *kubeCluster) value(action string) []byte {
	size := c.ValueBytes[action]
	return c.noise[mathrand.IntN(len(c.noise)-size):][:size]
}

// An activity is a sequence of requests for one object. It skips the requests after its first error.
type activity struct {
	*kubeStep
	server *apiServer
	kind   resource
	number int
	object *kubeObject
	due    time.Time // The first request is due at its scheduled time, and each other request after its predecessor.
	lease  int64
	err    error
}

var activities = map[string]struct {
	kind    resource
	perform func(*activity)
}{
	"renew node lease":   {nodeLeases, func(a *activity) { a.put("renew node lease") }},
	"update node status": {nodes, func(a *activity) { a.put("update node status") }},
	"update pod status":  {pods, func(a *activity) { a.get(); a.put("update pod status") }},
	"replace pod":        {pods, (*activity).replacePod},
	"create event":       {events, (*activity).createEvent},
}

func (s *kubeStep) perform(name string, sequence int, server *apiServer, due time.Time) {
	kind := activities[name].kind
	a := activity{kubeStep: s, server: server, kind: kind, number: sequence * scatter % len(s.objects[kind]), due: due}
	a.object = &s.objects[kind][a.number]
	a.object.Lock()
	defer a.object.Unlock()
	server.inFlight <- struct{}{}
	if a.object.uncertain {
		a.get()
	}
	activities[name].perform(&a)
	a.object.uncertain = a.err != nil
	<-server.inFlight
}

func (a *activity) replacePod() {
	a.get()
	a.put("terminate pod")
	a.get()
	a.put("delete pod")
	a.write(deleteOperation(a.objectKey()))
	a.create("create pod")
	a.put("bind pod")
}

func (a *activity) createEvent() {
	if a.lease, a.err = a.server.eventLease(a.due.Add(kubeTimeout)); a.err != nil {
		a.finish("writes")
	}
	a.create("create event")
}

func (a *activity) objectKey() []byte { return a.key(a.kind, a.number, a.object.generation) }

func (a *activity) finish(group string) {
	a.observe(group, time.Since(a.due), a.err)
	a.due = time.Now()
}

func (a *activity) get() {
	if a.err != nil {
		return
	}
	request, response, revision := pb.RangeRequest{Key: a.objectKey(), Limit: 1}, pb.RangeResponse{}, int64(0)
	a.err = a.server.clients[a.kind].call(a.due.Add(kubeTimeout), "KV/Range", &request, &response)
	if len(response.Kvs) > 0 {
		revision = response.Kvs[0].ModRevision
	}
	if a.err == nil && !a.object.uncertain && revision != a.object.revision {
		a.err = errors.New("a read did not return the last write")
	}
	a.object.revision = revision
	a.finish("reads")
}

func (a *activity) create(action string) {
	if a.err == nil {
		a.object.generation, a.object.revision = a.object.generation+1, 0
		a.put(action)
	}
}

func (a *activity) put(action string) { a.write(putOperation(a.objectKey(), a.value(action), a.lease)) }

func (a *activity) write(operation *pb.RequestOp) {
	if a.err != nil {
		return
	}
	request, response := ifUnchanged(a.objectKey(), a.object.revision, operation), pb.TxnResponse{}
	a.err = a.server.clients[a.kind].call(a.due.Add(kubeTimeout), "KV/Txn", request, &response)
	if a.err == nil && !response.Succeeded {
		a.err = errors.New("a comparison failed")
	}
	if a.err == nil {
		size := len(operation.GetRequestPut().GetValue())
		a.expectEvent(a.kind, response.Header.Revision, change{a.object.revision, size, a.due})
		a.object.revision = response.Header.Revision
	}
	a.finish("writes")
}
