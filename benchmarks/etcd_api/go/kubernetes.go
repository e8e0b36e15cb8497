// This file has the workload that writes through kube-apiserver.

package main

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// connectToKubernetes returns a client that shares one HTTP/2 connection among its requests, as client-go does.
func connectToKubernetes() *http.Client {
	transport := &http.Transport{TLSClientConfig: tlsConfig(), ForceAttemptHTTP2: true}
	client := &http.Client{Transport: transport}
	check(createConfigMap(client))
	return client
}

func createConfigMap(client *http.Client) error {
	name, value := strings.ToLower(rand.Text()), base64.StdEncoding.EncodeToString(randomValue())
	body := fmt.Appendf(nil, `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":%q},"binaryData":{"value":%q}}`, name, value)
	request, err := http.NewRequest("POST", *endpoints+"/api/v1/namespaces/default/configmaps", bytes.NewReader(body))
	check(err)
	request.Header.Set("Authorization", *token)
	request.Header.Set("Content-Type", "application/json")
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusCreated {
		return fmt.Errorf("kube-apiserver returned %s: %s", response.Status, content)
	}
	return err
}

func createConfigMaps() {
	client := connectToKubernetes()
	measure(func(_, _ int) { check(createConfigMap(client)) })
}
