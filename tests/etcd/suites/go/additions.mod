
// These lines are appended to tools/kube/server/go.mod. They name the modules that only the test suites need.
require (
	github.com/VividCortex/ewma v1.2.0
	github.com/bgentry/speakeasy v0.2.0
	github.com/cheggaaa/pb/v3 v3.1.7
	github.com/clipperhouse/displaywidth v0.11.0
	github.com/clipperhouse/uax29/v2 v2.7.0
	github.com/creack/pty v1.1.18
	github.com/fatih/color v1.19.0
	github.com/mattn/go-colorable v0.1.14
	github.com/mattn/go-isatty v0.0.20
	github.com/mattn/go-runewidth v0.0.23
	github.com/olekukonko/cat v0.0.0-20250911104152-50322a0618f6
	github.com/olekukonko/errors v1.2.0
	github.com/olekukonko/ll v0.1.6
	github.com/olekukonko/tablewriter v1.1.4
	github.com/stretchr/testify v1.12.1
	go.etcd.io/gofail v0.2.0
	gopkg.in/yaml.v3 v3.0.1
)
