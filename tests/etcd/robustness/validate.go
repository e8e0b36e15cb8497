package main

import (
	"encoding/json"
	"errors"
	"os"
	"slices"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

// The search takes exponential time in the number of requests that overlap during an election, which grows on a busy
// host. A valid record usually needs seconds, but sometimes minutes. A timeout fails the test.
const linearizationTimeout = 20 * time.Minute

// validateRecord prints the result of each validation as JSON. A validation that was skipped has an empty result.
func validateRecord(recordPath, persistedPath string) error {
	var recorded record
	var persisted []model.EtcdRequest
	logger, err := zap.NewDevelopment(zap.AddStacktrace(zap.PanicLevel))
	if err = errors.Join(err, readJSON(recordPath, &recorded), readJSON(persistedPath, &persisted)); err != nil {
		return err
	}
	hashLongValues(persisted)
	dropUncommitted(recorded.Clients, persisted)

	results := os.Stdout
	os.Stdout = os.Stderr // The watch validation prints its differences.
	config := validate.Config{ExpectRevisionUnique: recorded.UniqueRevisions}
	result := validate.ValidateAndReturnVisualize(logger, config, recorded.reports(), persisted, linearizationTimeout)
	return json.NewEncoder(results).Encode(map[string]string{
		"assumptions":   result.Assumptions.String(),
		"linearization": result.Linearization.String(),
		"watch":         result.Watch.String(),
		"serializable":  result.Serializable.String(),
	})
}

// hashLongValues gives the values of persisted puts the representation that the model uses.
func hashLongValues(requests []model.EtcdRequest) {
	for _, request := range requests {
		if request.Txn == nil {
			continue
		}
		for _, branch := range [][]model.EtcdOperation{request.Txn.OperationsOnSuccess, request.Txn.OperationsOnFailure} {
			for i := range branch {
				branch[i].Put.Value = model.ToValueOrHash(branch[i].Put.Value.Value)
			}
		}
	}
}

// dropUncommitted removes each failed transaction that has a put which is not in the committed log.
//
// etcd's validation assumes that such a transaction was committed if any request deleted one of the keys that it
// deletes. The search then tries it at every later position, and can run out of memory. The removal hides no fault,
// because the record is rejected if a client saw an effect of the transaction.
func dropUncommitted(clients []clientRecord, persisted []model.EtcdRequest) {
	committed := map[model.PutOptions]bool{}
	for _, request := range persisted {
		for _, put := range puts(request) {
			committed[put] = true
		}
	}
	isMissing := func(put model.PutOptions) bool { return !committed[put] }
	for i := range clients {
		clients[i].Operations = slices.DeleteFunc(clients[i].Operations, func(op operation) bool {
			return op.Response.Error != "" && slices.ContainsFunc(puts(op.Request), isMissing)
		})
	}
}

// puts returns the puts in both branches of a transaction, and nothing for another request.
func puts(request model.EtcdRequest) (result []model.PutOptions) {
	if request.Txn == nil {
		return nil
	}
	for _, step := range request.Txn.AllOperations() {
		if step.Type == model.PutOperation {
			result = append(result, step.Put)
		}
	}
	return result
}
