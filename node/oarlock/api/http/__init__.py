"""HTTP mechanics that all ports share: connections, parsing, responses and errors."""
