// Command load runs the workloads that etcd's benchmark tool lacks. It treats Oarlock and etcd alike.
//
//	load WORKLOAD [FLAG...]
//
// A measurement prints its rate per second, its p99 latency in milliseconds (0 if it was not measured) and its number
// of operations. If a request fails or returns a wrong result, the program exits with status 1. The quiet and noisy
// clients instead report their errors as JSON.
package main

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"log"
	"maps"
	mathrand "math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

var (
	endpoints   = flag.String("endpoints", "", "the URLs of the members, separated by commas, or the URL of kube-apiserver")
	connections = flag.Int("conns", 1, "the number of gRPC connections")
	clients     = flag.Int("clients", 1, "the number of concurrent requests")
	total       = flag.Int("total", 0, "the number of requests, or of values for fill and list")
	duration    = flag.Duration("duration", 0, "send requests for this long, instead of a total number")
	valueBytes  = flag.Int("val-size", 256, "the size of each value")
	maxBytes    = flag.Int("max-val-size", 0, "choose each size at random, between --val-size and this size")
	rotate      = flag.Bool("rotate", false, "send each get or compare-and-put on the next connection")
	keys        = flag.Int("key-space-size", 1, "the number of keys that put writes to or get reads, or the number of objects")
	seed        = flag.Uint64("seed", 0, "selects the objects that are overwritten")
	watchers    = flag.Int("watchers", 1, "the number of watchers")
	pageSize    = flag.Int64("page-size", 500, "the number of values in a page of list")
	caFile      = flag.String("cacert", "", "the CA certificate of the servers")
	certFile    = flag.String("cert", "", "the client certificate")
	keyFile     = flag.String("key", "", "the private key of the client certificate")
	token       = flag.String("authorization", "", "the Authorization header for kube-apiserver")
	source      = flag.String("source", "127.0.0.1", "the local IP address of a quiet or noisy client")
	readRate    = flag.Int("read-rate", 0, "the bytes per second that a noisy client reads from a connection, or 0 for no limit")
)

var workloads = map[string]func(){
	"put":             put,
	"compare-and-put": compareAndPut,
	"get":             get,
	"watch":           watch,
	"fill":            fill,
	"list":            list,
	"configmaps":      createConfigMaps,
	"first-write":     firstWrite,

	"event":       event,
	"controllers": controllers,
	"lock":        lock,
	"handover":    handover,
	"expiry":      expiry,

	"fill-objects":      fillObjects,
	"overwrite-objects": overwriteObjects,
	"delete-objects":    deleteObjects,
	"read-objects":      readObjects,
	"count-objects":     countObjects,
	"object-traffic":    objectTraffic,
	"compact":           compact,
	"defragment":        defragment,

	"quiet":          quiet,
	"noisy-lists":    noisyLists,
	"noisy-puts":     noisyPuts,
	"noisy-bulk":     noisyBulk,
	"noisy-nested":   noisyNested,
	"noisy-watchers": noisyWatchers,

	"kubernetes": kubernetesLoad,
}

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 || workloads[os.Args[1]] == nil {
		log.Fatal("usage: load WORKLOAD [FLAG...], with one of the workloads ", slices.Sorted(maps.Keys(workloads)))
	}
	check(flag.CommandLine.Parse(os.Args[2:]))
	if *endpoints == "" {
		log.Fatal("the flag --endpoints is required")
	}
	workloads[os.Args[1]]()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// tlsConfig returns nil for plaintext.
func tlsConfig() *tls.Config {
	if *caFile == "" {
		return nil
	}
	ca, err := os.ReadFile(*caFile)
	check(err)
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(ca)
	if *certFile != "" {
		pair, err := tls.LoadX509KeyPair(*certFile, *keyFile)
		check(err)
		config.Certificates = []tls.Certificate{pair}
	}
	return config
}

// randomValue returns different bytes on each call, so that neither one value nor a sequence of values compresses.
func randomValue() []byte {
	value := make([]byte, *valueBytes+mathrand.IntN(max(*maxBytes-*valueBytes, 0)+1))
	rand.Read(value)
	return value
}

// send makes `count` requests, or makes requests until --duration has passed, and returns their latencies. Each client
// has one request in flight.
func send(count int, request func(client, number int)) []time.Duration {
	latencies := make([][]time.Duration, *clients)
	end := time.Now().Add(*duration)
	var next atomic.Int64
	var running sync.WaitGroup
	for client := range *clients {
		running.Go(func() {
			for {
				number, sent := int(next.Add(1))-1, time.Now()
				if number >= count && !sent.Before(end) {
					return
				}
				request(client, number)
				latencies[client] = append(latencies[client], time.Since(sent))
			}
		})
	}
	running.Wait()
	return slices.Concat(latencies...)
}

// measure sends the requests and prints the result.
func measure(request func(client, number int)) {
	began := time.Now()
	latencies := send(*total, request)
	elapsed := time.Since(began)
	if len(latencies) == 0 {
		log.Fatal("no request was sent; pass --total or --duration")
	}
	slices.Sort(latencies)
	report(len(latencies), elapsed, latencies[len(latencies)*99/100])
}

func report(count int, elapsed, p99 time.Duration) {
	fmt.Printf("%.1f %.3f %d\n", float64(count)/elapsed.Seconds(), p99.Seconds()*1000, count)
}
