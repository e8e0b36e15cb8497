// Command substitute reads manifests from its standard input, and applies Flux's post-build substitution in strict mode
// and without variables. It prints a line for each object that the substitution changes or rejects.
package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/fluxcd/pkg/envsubst"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	stream "k8s.io/apimachinery/pkg/util/yaml"
	"sigs.k8s.io/yaml"
)

const key = "kustomize.toolkit.fluxcd.io/substitute"

func main() {
	documents := stream.NewYAMLReader(bufio.NewReader(os.Stdin))
	for {
		document, err := documents.Read()
		if errors.Is(err, io.EOF) {
			return
		}
		if err == nil {
			err = check(document)
		}
		if err != nil {
			log.Fatal(err)
		}
	}
}

func check(document []byte) error {
	var object metav1.PartialObjectMetadata
	if err := yaml.Unmarshal(document, &object); err != nil {
		return err
	}
	if object.Labels[key] == "disabled" || object.Annotations[key] == "disabled" {
		return nil
	}
	after, err := envsubst.Eval(string(document), func(string) (string, bool) { return "", false })
	if err != nil {
		fmt.Printf("%s/%s: %v\n", object.Kind, object.Name, err)
	} else if after != string(document) {
		fmt.Printf("%s/%s: changed\n", object.Kind, object.Name)
	}
	return nil
}
