package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
)

const callTimeout = 5 * time.Second

func configOf(user, password string, endpoints []string) clientv3.Config {
	return clientv3.Config{
		Endpoints: endpoints, Username: user, Password: password, DialTimeout: callTimeout, Logger: zap.NewNop(),
	}
}

func logInAndRead(config clientv3.Config) error {
	client, err := clientv3.New(config)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return errorOf(client.Get(ctx, "key", clientv3.WithSerializable()))
}

// A call has a client, and the name of its method, which is also the key, user or role that it uses.
type call struct {
	*clientv3.Client
	ctx  context.Context
	name string
}

// callMethods prints one line for each call, with the name of its method and "OK" or its error.
//
// Each method has its own client, and is called once for each endpoint. The client rotates through its endpoints, so
// every member receives every method. An error such as "role name not found" shows that a call was served.
func callMethods(config clientv3.Config) {
	var group sync.WaitGroup
	for name, method := range methods {
		group.Go(func() {
			client, err := clientv3.New(config)
			if err != nil {
				fmt.Println(name, "login:", err)
				return
			}
			defer client.Close()
			for range config.Endpoints {
				ctx, cancel := context.WithTimeout(context.Background(), 4*callTimeout)
				fmt.Println(name, describe("", method(call{client, ctx, name})))
				cancel()
			}
		})
	}
	group.Wait()
}

func errorOf[Response any](_ Response, err error) error {
	return err
}

func locks(c call) v3lockpb.LockClient {
	return v3lockpb.NewLockClient(c.ActiveConnection())
}

func elections(c call) v3electionpb.ElectionClient {
	return v3electionpb.NewElectionClient(c.ActiveConnection())
}

func unique(name string) []byte {
	return fmt.Appendf(nil, "%s-%d", name, time.Now().UnixNano())
}

var formerLeader = &v3electionpb.LeaderKey{Name: []byte("election"), Rev: 1}

// The methods that address one member, such as Status and MoveLeader, have no other endpoint to try.
var methods = map[string]func(call) error{
	"Range":                func(c call) error { return errorOf(c.Get(c.ctx, c.name)) },
	"SerializableRange":    func(c call) error { return errorOf(c.Get(c.ctx, c.name, clientv3.WithSerializable())) },
	"Put":                  func(c call) error { return errorOf(c.Put(c.ctx, c.name, "")) },
	"DeleteRange":          func(c call) error { return errorOf(c.Delete(c.ctx, c.name)) },
	"Txn":                  func(c call) error { return errorOf(c.Txn(c.ctx).Then(clientv3.OpPut(c.name, "")).Commit()) },
	"Compact":              func(c call) error { return errorOf(c.Compact(c.ctx, 1<<62)) },
	"LeaseGrant":           func(c call) error { return errorOf(c.Grant(c.ctx, 60)) },
	"LeaseRevoke":          func(c call) error { return errorOf(c.Revoke(c.ctx, 1)) },
	"LeaseKeepAlive":       func(c call) error { return errorOf(c.KeepAliveOnce(c.ctx, 1)) },
	"LeaseTimeToLive":      func(c call) error { return errorOf(c.TimeToLive(c.ctx, 1)) },
	"LeaseLeases":          func(c call) error { return errorOf(c.Leases(c.ctx)) },
	"MemberList":           func(c call) error { return errorOf(c.MemberList(c.ctx)) },
	"Alarm":                func(c call) error { return errorOf(c.AlarmList(c.ctx)) },
	"Authenticate":         func(c call) error { return errorOf(c.Authenticate(c.ctx, c.Username, c.Password)) },
	"AuthStatus":           func(c call) error { return errorOf(c.AuthStatus(c.ctx)) },
	"AuthEnable":           func(c call) error { return errorOf(c.AuthEnable(c.ctx)) },
	"AuthDisable":          func(c call) error { return errorOf(c.AuthDisable(c.ctx)) },
	"UserAdd":              func(c call) error { return errorOf(c.UserAdd(c.ctx, string(unique(c.name)), "password")) },
	"UserGet":              func(c call) error { return errorOf(c.UserGet(c.ctx, c.name)) },
	"UserList":             func(c call) error { return errorOf(c.UserList(c.ctx)) },
	"UserDelete":           func(c call) error { return errorOf(c.UserDelete(c.ctx, c.name)) },
	"UserChangePassword":   func(c call) error { return errorOf(c.UserChangePassword(c.ctx, c.name, "")) },
	"UserGrantRole":        func(c call) error { return errorOf(c.UserGrantRole(c.ctx, c.name, c.name)) },
	"UserRevokeRole":       func(c call) error { return errorOf(c.UserRevokeRole(c.ctx, c.name, c.name)) },
	"RoleAdd":              func(c call) error { return errorOf(c.RoleAdd(c.ctx, string(unique(c.name)))) },
	"RoleGet":              func(c call) error { return errorOf(c.RoleGet(c.ctx, c.name)) },
	"RoleList":             func(c call) error { return errorOf(c.RoleList(c.ctx)) },
	"RoleDelete":           func(c call) error { return errorOf(c.RoleDelete(c.ctx, c.name)) },
	"RoleGrantPermission":  func(c call) error { return errorOf(c.RoleGrantPermission(c.ctx, c.name, c.name, "", 0)) },
	"RoleRevokePermission": func(c call) error { return errorOf(c.RoleRevokePermission(c.ctx, c.name, c.name, "")) },
	"Lock": func(c call) error {
		return errorOf(locks(c).Lock(c.ctx, &v3lockpb.LockRequest{Name: unique(c.name)}))
	},
	"Unlock": func(c call) error {
		return errorOf(locks(c).Unlock(c.ctx, &v3lockpb.UnlockRequest{Key: []byte("Unlock/1")}))
	},
	"Campaign": func(c call) error {
		return errorOf(elections(c).Campaign(c.ctx, &v3electionpb.CampaignRequest{Name: unique(c.name)}))
	},
	"Proclaim": func(c call) error {
		return errorOf(elections(c).Proclaim(c.ctx, &v3electionpb.ProclaimRequest{Leader: formerLeader}))
	},
	"Resign": func(c call) error {
		return errorOf(elections(c).Resign(c.ctx, &v3electionpb.ResignRequest{Leader: formerLeader}))
	},
	"Leader": func(c call) error {
		return errorOf(elections(c).Leader(c.ctx, &v3electionpb.LeaderRequest{Name: []byte(c.name)}))
	},
	"Watch": func(c call) error {
		response, isOpen := <-c.Watch(c.ctx, c.name, clientv3.WithCreatedNotify())
		if !isOpen {
			return errors.New("the watch was not created")
		}
		return response.Err()
	},
}
