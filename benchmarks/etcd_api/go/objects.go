// This file has the workloads of large stores, whose values ("objects") have the sizes of Kubernetes objects.
//
// The size of an object depends only on its number, so overwrites do not change the size of the live data. Its content
// is random, and ends with a checksum that covers the key. Each workload prints one JSON object.

package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	objectPrefix   = "/registry/pods/"
	namespaceKeys  = 100
	survivingKeys  = 10 // the keys of each namespace that deleteObjects keeps
	putsPerTxn     = 32
	bytesPerTxn    = 1_400_000 // Both servers limit a request to 1.5 MiB.
	trafficPause   = 20 * time.Millisecond
	trafficTimeout = 10 * time.Second
)

func objectKey(number int) string {
	return fmt.Sprintf("%snamespace-%06d/pod-%09d", objectPrefix, number/namespaceKeys, number)
}

// objectSize is 2 to 8 KiB, or 100 KiB to 1 MiB for 0.2% of the objects.
func objectSize(number int) int {
	random := rand.New(rand.NewPCG(uint64(number), uint64(number)))
	if random.IntN(500) == 0 {
		return 100<<10 + random.IntN(924<<10)
	}
	return 2<<10 + random.IntN(6<<10)
}

func objectBytes(number int) int { return len(objectKey(number)) + objectSize(number) }

func checksum(number int, value []byte) uint32 {
	return crc32.Update(uint32(number), crc32.IEEETable, value[:len(value)-4])
}

func newObject(number int) []byte {
	size, random := objectSize(number), rand.NewPCG(rand.Uint64(), rand.Uint64())
	value := make([]byte, size+8)
	for offset := 0; offset < size; offset += 8 {
		binary.LittleEndian.PutUint64(value[offset:], random.Uint64())
	}
	binary.LittleEndian.PutUint32(value[size-4:], checksum(number, value[:size]))
	return value[:size]
}

// getObjects reads up to `count` consecutive objects. It exits if an object is missing or damaged.
func getObjects(ctx context.Context, connection *clientv3.Client, first, count int) (*clientv3.GetResponse, error) {
	var options []clientv3.OpOption
	if count = min(count, *keys-first); count > 1 {
		options = append(options, clientv3.WithRange(objectKey(first+count)))
	}
	response, err := connection.Get(ctx, objectKey(first), options...)
	if err != nil {
		return nil, err
	}
	if len(response.Kvs) != count {
		log.Fatalf("expected %d objects from %s, but received %d", count, objectKey(first), len(response.Kvs))
	}
	for i, item := range response.Kvs {
		size := objectSize(first + i)
		if len(item.Value) != size || binary.LittleEndian.Uint32(item.Value[size-4:]) != checksum(first+i, item.Value) {
			log.Fatalf("the value of %s is damaged", item.Key)
		}
	}
	return response, nil
}

func printJSON(value any) { check(json.NewEncoder(os.Stdout).Encode(value)) }

func printBytes(bytes *atomic.Int64) { printJSON(map[string]int64{"bytes": bytes.Load()}) }

// putObjects writes the objects in transactions, and prints the size of their keys and values.
func putObjects(numbers []int) {
	var batches [][]int
	var written atomic.Int64
	for len(numbers) > 0 {
		count, bytes := 0, 0
		for count < min(putsPerTxn, len(numbers)) && bytes+objectBytes(numbers[count]) <= bytesPerTxn {
			bytes += objectBytes(numbers[count])
			count++
		}
		batches, numbers = append(batches, numbers[:count]), numbers[count:]
		written.Add(int64(bytes))
	}
	connected := connect()
	send(len(batches), func(client, batch int) {
		var puts []clientv3.Op
		for _, number := range batches[batch%len(batches)] { // With --duration, the batches are repeated.
			puts = append(puts, clientv3.OpPut(objectKey(number), string(newObject(number))))
		}
		_, err := connected.of(client).Txn(background).Then(puts...).Commit()
		check(err)
	})
	printBytes(&written)
}

func fillObjects() {
	numbers := make([]int, *keys)
	for number := range numbers {
		numbers[number] = number
	}
	putObjects(numbers)
}

func overwriteObjects() { putObjects(rand.New(rand.NewPCG(*seed, 0)).Perm(*keys)[:*total]) }

// deleteObjects deletes 90% of each namespace, and prints the size of the remaining keys and values.
func deleteObjects() {
	connected := connect()
	var remaining atomic.Int64
	send((*keys+namespaceKeys-1)/namespaceKeys, func(client, namespace int) {
		first := namespace * namespaceKeys
		end := clientv3.WithRange(objectKey(first + namespaceKeys))
		_, err := connected.of(client).Delete(background, objectKey(first+survivingKeys), end)
		check(err)
		for number := first; number < min(first+survivingKeys, *keys); number++ {
			remaining.Add(int64(objectBytes(number)))
		}
	})
	printBytes(&remaining)
}

// readObjects checks --total evenly spaced ranges of --page-size objects, and prints the size of their values.
func readObjects() {
	connected := connect()
	var received atomic.Int64
	send(*total, func(client, page int) {
		response, err := getObjects(background, connected.of(client), page**keys / *total, int(*pageSize))
		check(err)
		for _, item := range response.Kvs {
			received.Add(int64(len(item.Value)))
		}
	})
	printBytes(&received)
}

// countObjects checks the number of keys, in requests of 100,000 keys.
func countObjects() {
	const step = 100_000
	connection, count := connect()[0], int64(0)
	for first := 0; first < *keys; first += step {
		end := clientv3.WithRange(objectKey(first + step))
		response, err := connection.Get(background, objectKey(first), end, clientv3.WithCountOnly())
		check(err)
		count += response.Count
	}
	if count != int64(*keys) {
		log.Fatalf("the store has %d objects instead of %d", count, *keys)
	}
	printJSON(map[string]int64{"keys": count})
}

// compact discards all history, and waits until the server has deleted it.
func compact() {
	connection := connect()[0]
	response, err := connection.Put(background, "compacted", "")
	check(err)
	_, err = connection.Compact(background, response.Header.Revision, clientv3.WithCompactPhysical())
	check(err)
	printJSON(map[string]int64{"revision": response.Header.Revision})
}

func defragment() {
	_, err := connect()[0].Defragment(background, *endpoints)
	check(err)
	printJSON(struct{}{})
}

// objectTraffic sends puts (25%), gets (74%) and lists (1%) of random objects until standard input is closed. It counts
// failed requests instead of exiting. At the end, it checks that no acknowledged put was lost.
func objectTraffic() {
	var result struct {
		Requests       int            `json:"requests"`
		Errors         map[string]int `json:"errors"`
		SlowestSeconds float64        `json:"slowest_seconds"`
	}
	result.Errors = map[string]int{}
	var lock sync.Mutex
	var stopped atomic.Bool
	var running sync.WaitGroup
	connected := connect()
	for client := range *clients {
		running.Go(func() {
			acknowledged := map[int]int64{}
			for ; !stopped.Load(); time.Sleep(trafficPause) {
				began := time.Now()
				err := randomRequest(connected.of(client), acknowledged)
				lock.Lock()
				result.Requests++
				result.SlowestSeconds = max(result.SlowestSeconds, time.Since(began).Seconds())
				if err != nil {
					result.Errors[err.Error()]++
				}
				lock.Unlock()
			}
			for number, revision := range acknowledged {
				response, err := getObjects(background, connected.of(client+1), number, 1)
				check(err)
				if response.Kvs[0].ModRevision < revision {
					log.Fatalf("the put of %s at revision %d was lost", objectKey(number), revision)
				}
			}
		})
	}
	fmt.Println("ready")
	_, err := io.Copy(io.Discard, os.Stdin)
	check(err)
	stopped.Store(true)
	running.Wait()
	printJSON(result)
}

func randomRequest(connection *clientv3.Client, acknowledged map[int]int64) (err error) {
	ctx, cancel := context.WithTimeout(background, trafficTimeout)
	defer cancel()
	switch number, percent := rand.IntN(*keys), rand.IntN(100); {
	case percent < 25:
		var response *clientv3.PutResponse
		if response, err = connection.Put(ctx, objectKey(number), string(newObject(number))); err == nil {
			acknowledged[number] = response.Header.Revision
		}
	case percent < 99:
		_, err = getObjects(ctx, connection, number, 1)
	default:
		_, err = getObjects(ctx, connection, number, int(*pageSize))
	}
	return err
}
