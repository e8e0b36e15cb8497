package main

import (
	"encoding/json"
	"errors"
	"os"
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
