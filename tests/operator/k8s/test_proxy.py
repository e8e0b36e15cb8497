"""Which way a request takes: the rules of Go's httpproxy, which `kubectl` and Kubernetes' own components keep."""

import pytest

from oarlock_operator.k8s.proxy import proxy_for

PROXY = "http://proxy.example:3128"


@pytest.mark.parametrize(
    ("environ", "url", "way"),
    [
        ({}, "https://api.example", None),
        ({"HTTPS_PROXY": PROXY}, "https://api.example", PROXY),
        ({"https_proxy": PROXY}, "https://api.example", PROXY),
        ({"HTTPS_PROXY": PROXY, "https_proxy": "http://other.example"}, "https://api.example", PROXY),
        ({"HTTPS_PROXY": "", "https_proxy": PROXY}, "https://api.example", PROXY),
        ({"HTTP_PROXY": PROXY}, "https://api.example", None),
        ({"HTTP_PROXY": PROXY}, "http://api.example", PROXY),
        ({"ALL_PROXY": PROXY}, "https://api.example", None),
        ({"HTTPS_PROXY": "proxy.example:3128"}, "https://api.example", PROXY),
        (
            {"HTTPS_PROXY": "https://user:secret@proxy.example"},
            "https://a.example",
            "https://user:secret@proxy.example",
        ),
        ({"HTTPS_PROXY": PROXY, "no_proxy": "api.example"}, "https://api.example", None),
        ({"HTTPS_PROXY": PROXY, "NO_PROXY": "other.example", "no_proxy": "api.example"}, "https://api.example", PROXY),
    ],
)
def test_the_variable_of_the_scheme_names_the_proxy(environ: dict[str, str], url: str, way: str | None) -> None:
    assert proxy_for(url, environ) == way


@pytest.mark.parametrize(
    ("no_proxy", "direct", "proxied"),
    [
        ("", "localhost 127.0.0.1 127.8.9.10 [::1] [::ffff:127.0.0.1]", "api.example 10.0.0.1 [::2] localhost.example"),
        ("*", "api.example 10.0.0.1 [2001:db8::1]", ""),
        ("10.0.0.1, *", "api.example", ""),
        (
            "api.example",
            "api.example API.example api.example:6443 a.b.api.example",
            "example myapi.example api.example.org",
        ),
        (".api.example", "a.api.example a.b.api.example", "api.example myapi.example"),
        ("*.api.example", "a.api.example", "api.example myapi.example"),
        ("API.Example", "api.example", ""),
        ("api.example:6443", "api.example:6443 a.api.example:6443", "api.example api.example:443"),
        ("api.example:443", "api.example", "api.example:6443"),
        ("10.0.0.1", "10.0.0.1 10.0.0.1:6443 [::ffff:10.0.0.1]", "10.0.0.10 10.0.0.2"),
        ("10.0.0.1:6443", "10.0.0.1:6443", "10.0.0.1"),
        ("10.0.0.0/8", "10.0.0.1 10.255.0.1:6443", "11.0.0.1 [2001:db8::1] api.example"),
        ("10.1.2.3/8", "10.0.0.1", "11.0.0.1"),
        ("2001:db8::1", "[2001:db8::1] [2001:db8:0::1]:6443", "[2001:db8::2]"),
        ("[2001:db8::1]:6443", "[2001:db8::1]:6443", "[2001:db8::1]"),
        ("2001:db8::/32", "[2001:db8:1::1]:6443", "[2001:db9::1] 10.0.0.1"),
        ("a.example,, 10.0.0.0/8 ,b.example", "a.example b.example 10.0.0.1", "c.example"),
        (".0.0.1", "", "10.0.0.1"),
        (":6443, 10.0.0.0/99, [, /, :", "", "api.example:6443 10.0.0.1"),
    ],
)
def test_no_proxy_names_hosts_ports_and_ranges(no_proxy: str, direct: str, proxied: str) -> None:
    environ = {"HTTPS_PROXY": PROXY, "NO_PROXY": no_proxy}
    assert {host: proxy_for(f"https://{host}/api", environ) for host in direct.split()} == dict.fromkeys(direct.split())
    assert [host for host in proxied.split() if proxy_for(f"https://{host}/api", environ) != PROXY] == []
