// Package embed replaces the part of go.etcd.io/etcd/server/v3/embed that Kubernetes' tests use. It starts an external
// server instead of an embedded etcd.
package embed

import (
	"net/url"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"

	"kt/launch"
)

// Config has the fields that the tests set. StartEtcd uses only Name, Dir and WatchProgressNotifyInterval.
type Config struct {
	Name, Dir, InitialCluster             string
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ListenClientUrls, AdvertiseClientUrls []url.URL
	UnsafeNoFsync                         bool
	QuotaBackendBytes                     int64
	ClientTLSInfo                         transport.TLSInfo
	WatchProgressNotifyInterval           time.Duration
	ZapLoggerBuilder                      *zap.Logger
}

func NewConfig() *Config                                 { return &Config{Name: "default"} }
func NewZapLoggerBuilder(logger *zap.Logger) *zap.Logger { return logger }
func (*Config) InitialClusterFromName(string) string     { return "" }

// Etcd is a running server. It also stands for its own Server field and for that server's cluster.
type Etcd struct {
	Server *Etcd

	process *launch.Server
	errors  chan error
}

// StartEtcd returns when the server is ready.
func StartEtcd(config *Config) (*Etcd, error) {
	process := launch.New(config.Name, config.Dir)
	process.ProgressInterval = config.WatchProgressNotifyInterval
	if err := process.Start(); err != nil {
		return nil, err
	}
	if err := process.WaitReady(); err != nil {
		process.Stop()
		return nil, err
	}
	started := &Etcd{process: process, errors: make(chan error)}
	started.Server = started
	return started, nil
}

func (e *Etcd) ReadyNotify() <-chan struct{} {
	ready := make(chan struct{})
	close(ready)
	return ready
}

func (e *Etcd) Close() {
	e.Stop()
	close(e.errors)
}

func (e *Etcd) Stop()                { e.process.Stop() }
func (e *Etcd) Err() <-chan error    { return e.errors }
func (e *Etcd) Cluster() *Etcd       { return e }
func (e *Etcd) ClientURLs() []string { return []string{"http://" + e.process.Client} }
