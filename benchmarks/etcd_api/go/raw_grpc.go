// This file has gRPC connections that neither retry nor decode, so that a client leaves the CPU to the servers.

package main

import (
	"context"
	"math"
	"net"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// rawCodec sends a []byte as it is, and passes each encoded response to a func(mem.BufferSlice).
type rawCodec struct{}

func (rawCodec) Name() string { return "proto" }

func (rawCodec) Marshal(request any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(request.([]byte))}, nil
}

func (rawCodec) Unmarshal(response mem.BufferSlice, inspect any) error {
	inspect.(func(mem.BufferSlice))(response)
	return nil
}

func encode(message proto.Message) []byte {
	encoded, err := proto.Marshal(message)
	check(err)
	return encoded
}

// slowConnection reads at --read-rate. After a pause, it catches up by at most 10 ms.
type slowConnection struct {
	net.Conn
	next time.Time
}

func (c *slowConnection) Read(buffer []byte) (int, error) {
	time.Sleep(time.Until(c.next))
	count, err := c.Conn.Read(buffer)
	if earliest := time.Now().Add(-10 * time.Millisecond); c.next.Before(earliest) {
		c.next = earliest
	}
	c.next = c.next.Add(time.Duration(count) * time.Second / time.Duration(*readRate))
	return count, err
}

func dialFromSource(ctx context.Context, address string) (net.Conn, error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(*source)}}
	connection, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil || *readRate == 0 {
		return connection, err
	}
	return &slowConnection{Conn: connection}, nil
}

func connectRaw() []*grpc.ClientConn {
	urls, connected := strings.Split(*endpoints, ","), make([]*grpc.ClientConn, *connections)
	for i := range connected {
		connection, err := grpc.NewClient(
			"passthrough:///"+strings.TrimPrefix(urls[i%len(urls)], "http://"),
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(dialFromSource),
			grpc.WithDefaultCallOptions(grpc.ForceCodecV2(rawCodec{}), grpc.MaxCallRecvMsgSize(math.MaxInt32)),
		)
		check(err)
		connected[i] = connection
	}
	return connected
}
