/*
 * Makes Lua count the steps that it takes along the chains of its hash tables.
 *
 * Its hashes have no secret, so a script or its arguments can put all keys of a table into one chain. Growing that
 * table is one instruction and takes seconds. Counted, it is paused and limited like any other work.
 *
 * lua.h includes this file as LUA_USER_H. The sources of Lua stay as they are, and so does the order of `pairs`.
 */

#if defined(ltable_c) || defined(lstring_c)
/* In fiber.rs. It may pause, and never raises an error. */
void ringlane_lua_count(size_t steps);

/* lua.h has not come to this yet. */
typedef LUA_NUMBER lua_Number;
#endif

#if defined(ltable_c)

#include "lmem.h"
#include "ltable.h"

static inline Node **counted_link(Node **link) {
  if (*link != NULL) ringlane_lua_count(1);
  return link;
}
#undef gnext
#define gnext(n) (*counted_link(&(n)->i_key.nk.next))

/* For stack.rs: whether a table may have other keys than those of its array. Lua's interface does not tell. */
int ringlane_lua_has_nodes(const Table *table) { return table->lsizenode > 0 || !ttisnil(gval(gnode(table, 0))); }

/* The link of a new node is now looked at before it is first written. */
#undef luaM_newvector
#define luaM_newvector(L, n, t) cast(t *, memset(luaM_reallocv(L, NULL, 0, n, sizeof(t)), 0, (n) * sizeof(t)))

#elif defined(lstring_c)

/* Nor to these. */
typedef struct lua_Debug lua_Debug;
typedef void (*lua_Hook)(lua_State *, lua_Debug *);
#include "lstate.h"

/* A new string passes all in its chain... */
static inline TString *counted_string(GCObject *string) {
  if (string->gch.next != NULL) ringlane_lua_count(1);
  return &string->ts;
}
#undef rawgco2ts
#define rawgco2ts(o) counted_string(o)

/* ...and is compared with those of its length. */
static inline int counted_memcmp(const void *one, const void *other, size_t bytes) {
  int order = memcmp(one, other, bytes);
  if (order != 0 && bytes >= 64) ringlane_lua_count(bytes / 64);
  return order;
}
#undef memcmp
#define memcmp counted_memcmp

#endif
