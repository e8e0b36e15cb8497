// Command robustness drives a cluster with etcd's Go client and etcd's robustness tests. The Python tests in this
// directory run it, and inject the faults.
//
//	robustness traffic PROFILE RECORD ENDPOINT...   records traffic until standard input ends
//	robustness validate RECORD PERSISTED            prints the results of etcd's validations
//	robustness client ENDPOINT                      runs one request for each line of standard input
//	robustness methods USER PASSWORD ENDPOINT...    calls each method through every endpoint
//	robustness login USER PASSWORD ENDPOINT...      makes a serializable read with a new client
package main

import (
	"errors"
	"fmt"
	"os"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(arguments []string) error {
	switch {
	case len(arguments) >= 4 && arguments[0] == "traffic":
		return recordTraffic(arguments[1], arguments[2], arguments[3:])
	case len(arguments) == 3 && arguments[0] == "validate":
		return validateRecord(arguments[1], arguments[2])
	case len(arguments) == 2 && arguments[0] == "client":
		return serveCommands(arguments[1])
	case len(arguments) >= 4 && arguments[0] == "methods":
		callMethods(configOf(arguments[1], arguments[2], arguments[3:]))
		return nil
	case len(arguments) >= 4 && arguments[0] == "login":
		fmt.Println(describe("", logInAndRead(configOf(arguments[1], arguments[2], arguments[3:]))))
		return nil
	}
	return errors.New("unknown arguments; see main.go for the usage")
}
