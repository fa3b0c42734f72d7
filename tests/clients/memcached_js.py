"""`memcached`, the older JavaScript client; it speaks the text protocol. See memcached.js."""

from harness import try_node

try_node("memcached.js", "memcached")
