// Judges whether the history of one key is linearizable, for `make endurance`.
//
//	porcupine HISTORY.json PICTURE.html
//
// It prints Ok, Illegal, or Unknown if its time is over. It draws the picture unless the verdict is Ok.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

const patience = time.Minute

// An operation of src/endurance/history.rs. Each value has its own number, and 0 stands for an absent key.
type operation struct {
	Client   int
	Kind     string
	Value    uint64
	Expected uint64
	// Whether the comparison of a swap has held; nil if the outcome is unknown.
	Held   *bool
	Called int64
	// Nil if the outcome is unknown.
	Returned *int64
}

var register = porcupine.Model{
	Init:              func() any { return uint64(0) },
	Step:              step,
	DescribeOperation: describe,
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: porcupine HISTORY.json PICTURE.html")
	}
	text, err := os.ReadFile(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	var operations []operation
	if err := json.Unmarshal(text, &operations); err != nil {
		log.Fatal(err)
	}

	verdict, details := porcupine.CheckOperationsVerbose(register, history(operations), patience)
	if verdict != porcupine.Ok {
		if err := porcupine.VisualizePath(register, details, os.Args[2]); err != nil {
			log.Fatal(err)
		}
	}
	fmt.Println(verdict)
}

// Lets each write with an unknown outcome return after all other operations.
// Such a write may take effect at any time after its call. At the very end, that is the same as never.
func history(operations []operation) []porcupine.Operation {
	var end int64
	for _, op := range operations {
		end = max(end, op.Called)
		if op.Returned != nil {
			end = max(end, *op.Returned)
		}
	}

	var all []porcupine.Operation
	for _, op := range operations {
		returned := end + 1
		if op.Returned != nil {
			returned = *op.Returned
		}
		all = append(all, porcupine.Operation{ClientId: op.Client, Input: op, Call: op.Called, Return: returned})
	}
	return all
}

// Returns whether an operation is possible in a state, and the next state.
func step(state, input, _ any) (bool, any) {
	op := input.(operation)
	switch op.Kind {
	case "get":
		return state == op.Value, state
	case "put":
		return true, op.Value
	case "swap":
		holds := state == op.Expected
		if holds {
			state = op.Value
		}
		return op.Held == nil || *op.Held == holds, state
	}
	panic("expected get, put or swap, but found " + op.Kind)
}

func describe(input, _ any) string {
	op := input.(operation)
	text := fmt.Sprintf("%s %d", op.Kind, op.Value)
	if op.Kind == "swap" {
		text += fmt.Sprintf(" if %d", op.Expected)
	}
	if op.Returned == nil {
		return text + ": unknown"
	}
	if op.Held != nil && !*op.Held {
		return text + ": not held"
	}
	return text
}
