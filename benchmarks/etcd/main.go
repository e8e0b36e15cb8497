// Command etcd contains the etcd server that the benchmarks compare Oarlock with, and a load generator for it:
//
//	etcd load ENDPOINT CLIENTS SECONDS KEYS VALUE_BYTES    sends puts through etcd's Go client over gRPC
//	etcd [FLAG...]                                         runs the etcd server
package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() {
	if len(os.Args) == 7 && os.Args[1] == "load" {
		if err := load(os.Args[2], numbers(os.Args[3:])); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	etcdmain.Main(os.Args)
}

func numbers(words []string) [4]int {
	var found [4]int
	for i, word := range words {
		number, err := strconv.Atoi(word)
		if err != nil || number < 1 {
			fmt.Fprintln(os.Stderr, "not a positive number:", word)
			os.Exit(2)
		}
		found[i] = number
	}
	return found
}

// load prints the puts per second, and their median and p99 latency in milliseconds. Like a connection of wrk, each
// client has its own connection and one request in flight.
func load(endpoint string, sizes [4]int) error {
	clients, seconds, keys, value := sizes[0], sizes[1], sizes[2], strings.Repeat("x", sizes[3])
	connections := make([]*clientv3.Client, clients)
	for i := range connections {
		connection, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, DialTimeout: 5 * time.Second})
		if err != nil {
			return err
		}
		defer connection.Close()
		if _, err := connection.Put(context.Background(), "key000000", value); err != nil { // Connect before measuring.
			return err
		}
		connections[i] = connection
	}
	taken, errors := make([][]time.Duration, clients), make([]error, clients)
	began := time.Now()
	end := began.Add(time.Duration(seconds) * time.Second)
	var running sync.WaitGroup
	for i, connection := range connections {
		running.Go(func() {
			for n := i; time.Now().Before(end); n += clients {
				sent := time.Now()
				if _, errors[i] = connection.Put(context.Background(), fmt.Sprintf("key%06d", n%keys), value); errors[i] != nil {
					return
				}
				taken[i] = append(taken[i], time.Since(sent))
			}
		})
	}
	running.Wait()
	lasted := time.Since(began)
	for _, err := range errors {
		if err != nil {
			return err
		}
	}
	all := slices.Concat(taken...)
	slices.Sort(all)
	milliseconds := func(share float64) float64 { return all[int(share*float64(len(all)))].Seconds() * 1000 }
	fmt.Printf("%.1f %.3f %.3f\n", float64(len(all))/lasted.Seconds(), milliseconds(0.5), milliseconds(0.99))
	return nil
}
