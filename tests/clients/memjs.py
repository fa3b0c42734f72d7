"""memjs, the JavaScript client; it speaks only the classic binary protocol. See memjs.js."""

from harness import try_node

try_node("memjs.js", "memjs")
