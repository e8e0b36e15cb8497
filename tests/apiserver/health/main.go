// Command health judges Kubernetes objects as deployment tools do: with the kstatus library of Helm and Flux, and with a
// Lua health check in the interpreter of Argo CD. It reads a JSON list of requests and prints a JSON list of verdicts.
package main

import (
	"encoding/json"
	"log"
	"os"

	"github.com/fluxcd/cli-utils/pkg/kstatus/status"
	lua "github.com/yuin/gopher-lua"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

type request struct {
	Object unstructured.Unstructured
	Script string
}

func main() {
	var requests []request
	check(json.NewDecoder(os.Stdin).Decode(&requests))
	verdicts := [][2]string{}
	for _, r := range requests {
		result, err := status.Compute(&r.Object)
		check(err)
		verdicts = append(verdicts, [2]string{result.Status.String(), runScript(r)})
	}
	check(json.NewEncoder(os.Stdout).Encode(verdicts))
}

// runScript offers only the base library, because Argo CD does not open the standard libraries by default.
func runScript(r request) string {
	state := lua.NewState(lua.Options{SkipOpenLibs: true})
	defer state.Close()
	check(state.CallByParam(lua.P{Fn: state.NewFunction(lua.OpenBase), Protect: true}))
	state.SetGlobal("obj", toLua(state, r.Object.Object))
	check(state.DoString(r.Script))
	return state.GetField(state.Get(-1), "status").String()
}

func toLua(state *lua.LState, value any) lua.LValue {
	switch typed := value.(type) {
	case bool:
		return lua.LBool(typed)
	case int64:
		return lua.LNumber(typed)
	case float64:
		return lua.LNumber(typed)
	case string:
		return lua.LString(typed)
	case []any:
		table := state.NewTable()
		for _, item := range typed {
			table.Append(toLua(state, item))
		}
		return table
	case map[string]any:
		table := state.NewTable()
		for key, item := range typed {
			table.RawSetString(key, toLua(state, item))
		}
		return table
	}
	return lua.LNil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
