// Uses the web console as a person does; console.py starts the nodes. Each step waits for what it expects.

const assert = require("assert");
const net = require("net");
const { chromium } = require("playwright-core");

const scene = JSON.parse(process.argv[2]);
const MARKUP = "<img/src=x/onerror=alert(1)>";
// Markup, a backslash that looks like an escape, a query's separators, and a character that reverses text.
const KEY = `${MARKUP}\\x41&db=1#%\u202e`;
const KEY_SHOWN = `${MARKUP}\\x5cx41&db=1#%\\xe2\\x80\\xae`;

const encode = (words) => `*${words.length}\r\n${words.map((word) => `$${Buffer.byteLength(word)}\r\n${word}\r\n`).join("")}`;

function connect() {
  const socket = net.connect(scene.port, "127.0.0.1");
  socket.write(encode(["AUTH", "root", scene.password]));
  return socket;
}

/** What the node answers to a command of root. */
async function redis(...words) {
  let answers = "";
  for await (const part of connect().end(encode(words))) answers += part;
  return answers.replace("+OK\r\n", "").trim();
}

/** A client that reads a key all the time, until it is destroyed. */
function reader() {
  const socket = connect();
  socket.write(encode(["CLIENT", "SETNAME", MARKUP]));
  const timer = setInterval(() => socket.write(encode(["GET", KEY]).repeat(100)), 50);
  return socket.resume().on("close", () => clearInterval(timer));
}

const see = (page, text) => page.getByText(text).filter({ visible: true }).first().waitFor();
const press = (page, name) => page.getByRole("button", { name, exact: true }).click();
const open = (page, name) => page.getByRole("link", { name, exact: true }).click();

async function logIn(page, user, password) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
}

async function refusesWhoMayNot(page) {
  await page.goto(scene.guarded);
  await logIn(page, "root", "wrong");
  await see(page, "Wrong user or password.");
  await logIn(page, "shop", scene.password);
  await see(page, "User shop lacks a right: this needs the rule +stats.");
  assert.equal(await page.getByRole("link").count(), 0);
}

async function showsTheNode(page) {
  await logIn(page, "root", scene.password);
  await see(page, "healthy: 1 of 1 alive");
  await see(page, "--cluster-key-file");
  const requests = page.getByRole("region", { name: "Requests" });
  await see(requests, /^all 0$/);
  assert.equal(await redis("SET", KEY, MARKUP, "EX", "7200"), "+OK");
  const client = reader();
  await see(requests, /^gets [1-9]/);
  await see(page.getByRole("region", { name: "Hit ratio" }), "hits 100 %");
  assert.ok(await requests.locator("path.line").first().evaluate((line) => line.getBBox().height > 0));
  await see(page.getByRole("region", { name: "Latency", exact: true }), /^p99 [\d.]+ .?s$/);
  assert.equal(await redis("CONFIG", "SET", "slowlog-log-slower-than", "0"), "+OK");
  await open(page, "Latency");
  await see(page.getByRole("region", { name: "By command" }), "get redis");
  await see(page.getByRole("region", { name: "Slow log" }), KEY_SHOWN);
  await open(page, "Memory");
  await see(page, "Chunks in use");
  await page.getByRole("row", { name: /^Strings \d+ B 1$/ }).waitFor();
  await open(page, "Big keys");
  await page.getByRole("region", { name: "Big keys" }).getByRole("link", { name: KEY_SHOWN }).waitFor();
  await page.getByRole("row", { name: /^No prefix \d+ B 1 / }).waitFor();
  assert.match(await redis("INCR", KEY), /^-ERR/);
  await open(page, "Hits and errors");
  await page.getByRole("row", { name: /^redis 100 % of / }).waitFor();
  await page.getByRole("row", { name: /^ERR .* 1 \(.+ %\)$/ }).waitFor();
  await open(page, "Clients");
  await see(page, MARKUP);
  await open(page, "Cluster");
  await see(page, "1 of 1");
  await page.getByLabel("Where is a key?").fill("any");
  await press(page, "Find");
  await see(page, "Stored on only.");
  await open(page, "Settings");
  await see(page, "Largest accepted item");
  await see(page, "calls of 0 µs or more");
  await open(page, "Hot keys");
  await page.getByRole("link", { name: KEY_SHOWN }).first().press("Enter");
  await see(page.locator("pre"), MARKUP);
  client.destroy();
}

async function deletesAKey(page) {
  await see(page, /^in (1 h 5\d|2 h 0) min$/);
  await press(page, "List");
  await page.getByRole("button", { name: KEY_SHOWN }).waitFor();
  await press(page, "Delete");
  assert.equal(await redis("EXISTS", KEY), ":1");
  await press(page, "Yes, delete");
  await see(page, "The key is deleted.");
  assert.equal(await redis("EXISTS", KEY), ":0");
}

async function showsACollection(page) {
  assert.equal(await redis("HSET", "profile", "name", MARKUP), ":1");
  await page.getByLabel("Key", { exact: true }).fill("profile");
  await press(page, "Get");
  await page.getByRole("row", { name: `name ${MARKUP}` }).waitFor();
}

async function logsOut(page) {
  await press(page, "Log out");
  await page.getByLabel("Password").waitFor();
  assert.ok(!(await page.content()).includes("onerror"), "what was shown is gone");
  assert.equal(await page.getByLabel("Password").inputValue(), "");
  const remembered = await page.evaluate(async () => ({
    stored: localStorage.length + sessionStorage.length + document.cookie.length,
    status: await (await import("./console/api.js")).ask("whoami").catch((refusal) => refusal.status),
  }));
  assert.deepEqual(remembered, { stored: 0, status: 401 });
}

async function followsTheRightsOfAUser(page) {
  assert.equal(await redis("SET", "kept", "a value"), "+OK");
  await logIn(page, "viewer", scene.password);
  await open(page, "Clients");
  await see(page, "this needs the rule +client|list");
  await open(page, "Keys");
  await page.getByLabel("Key", { exact: true }).fill("kept");
  await press(page, "Get");
  await see(page, "a value");
  await press(page, "Delete");
  await press(page, "Yes, delete");
  await see(page, "no permissions");
  assert.equal(await redis("EXISTS", "kept"), ":1");
  assert.equal(await redis("ACL", "DELUSER", "viewer"), ":1");
  await see(page, "You have been logged out.");
  assert.equal(await page.getByRole("link").count(), 0);
}

async function needsNoLoginWithoutUsersAndFitsAPhone(page) {
  await page.setViewportSize({ width: 360, height: 740 });
  await page.goto(scene.anonymous);
  await see(page, "healthy");
  assert.ok(await page.getByText("Weak settings").isHidden());
  for (const tab of await page.getByRole("navigation").getByRole("link").all()) {
    await tab.click();
    await tab.and(page.locator("[aria-current]")).waitFor();
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), await tab.textContent());
  }
  await open(page, "Keys");
  await see(page, "Keys are shown only to users");
}

async function warnsOfRefusedWrites(page) {
  const socket = net.connect(scene.anonymousPort, "127.0.0.1");
  socket.resume().end(encode(["CONFIG", "SET", "maxmemory", "1", "maxmemory-policy", "noeviction"]) + encode(["SET", "a", "b"]));
  await see(page.getByRole("status"), "degraded: writes are refused for lack of memory");
  assert.equal(await page.getByText("healthy").count(), 0);
}

async function showsAStoreThroughAFailover(page) {
  await page.setViewportSize({ width: 1280, height: 800 });
  const rows = (role) => page.getByRole("row").filter({ has: page.getByRole("cell", { name: role, exact: true }) });
  const nameIn = async (row) => (await row.getByRole("cell").first().innerText()).trim().split(" ")[0];
  async function show(node) {
    await page.goto(scene.store[node].admin);
    await open(page, "Cluster");
    await Promise.all([rows("leader").waitFor(), rows("follower").nth(1).waitFor(), rows("spare").waitFor()]);
  }
  await show("a");
  const [leader, spare] = await Promise.all([nameIn(rows("leader")), nameIn(rows("spare"))]);
  await show(spare);
  await see(page, "one leader executes all commands");
  const socket = net.connect(scene.store[spare].port, "127.0.0.1");
  socket.resume().write(Array.from({ length: 137 }, (_, key) => encode(["SET", `${key}`, "x"])).join(""));
  await Promise.all([see(page, /^137$/), see(page, `on the leader ${leader}`)]);
  await rows("follower").first().getByRole("cell", { name: "0", exact: true }).waitFor();
  process.kill(scene.store[leader].pid, "SIGKILL");
  const successor = await nameIn(rows("leader").filter({ hasNotText: scene.store[leader].link }));
  await Promise.all([see(page, `on the leader ${successor}`), see(page, /^137$/)]);
}

async function main() {
  const args = ["--disable-gpu", "--disable-quic", "--no-proxy-server", "--no-first-run"];
  args.push("--disable-background-networking", "--disable-component-update", "--disable-sync");
  const browser = await chromium.launch({ executablePath: scene.chromium, args });
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  page.setDefaultTimeout(60_000);
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("dialog", (dialog) => faults.push(`a dialog: ${dialog.message()}`) && dialog.dismiss());
  // Breaches of the Content-Security-Policy are told here, and so are the refusals that this test asks for.
  page.on("console", (line) => line.type() === "error" && !/status of (40[13]|503)/.test(line.text()) && faults.push(line.text()));
  page.on("request", (request) => new URL(request.url()).hostname !== "127.0.0.1" && faults.push(request.url()));
  try {
    const steps = [refusesWhoMayNot, showsTheNode, deletesAKey, showsACollection, logsOut, followsTheRightsOfAUser];
    for (const step of [...steps, needsNoLoginWithoutUsersAndFitsAPhone, warnsOfRefusedWrites, showsAStoreThroughAFailover]) await step(page);
    assert.deepEqual(faults, []);
  } catch (error) {
    console.error(error, faults, await page.locator("body").innerText());
    process.exitCode = 1;
  }
  await browser.close();
  process.exit();
}

main();
