"""Sets up users and roles through etcd's API, in Oarlock or in a real etcd."""

from tests.support.etcd_client import EtcdClient

PASSWORD = "correct horse.battery"
DENIED = ("PERMISSION_DENIED", "etcdserver: permission denied")
WRONG_PASSWORD = ("INVALID_ARGUMENT", "etcdserver: authentication failed, invalid user ID or password")
INVALID_TOKEN = ("UNAUTHENTICATED", "etcdserver: invalid auth token")


def add_user(client: EtcdClient, name: str, *grants: tuple[str, bytes, bytes]) -> None:
    """Adds a user, and a role of the same name that has these grants."""
    client.call("UserAdd", name=name, password=PASSWORD)
    client.call("RoleAdd", name=name)
    for kind, key, end in grants:
        client.call("RoleGrantPermission", name=name, perm={"permType": kind, "key": key, "range_end": end})
    client.call("UserGrantRole", user=name, role=name)


def log_in(client: EtcdClient, name: str, password: str = PASSWORD) -> str:
    """Returns a session token, which the client then sends with every call."""
    client.metadata = ()
    token = client.call("Authenticate", name=name, password=password).token
    client.metadata = (("token", token),)
    return token


def enable_with_root(client: EtcdClient) -> str:
    add_user(client, "root")
    client.call("AuthEnable")
    return log_in(client, "root")
