// An operator encrypts a cluster under load, replaces its keys, finds a hot key, and sees the cluster fail.
//
// Usage: node journey.js LINK bounded|full SCREENSHOT_DIRECTORY
// tests/suites/console/browser.rs runs this script, and changes the cluster when the script asks for it.
"use strict";

const assert = require("node:assert");
const { execFileSync } = require("node:child_process");
const { once } = require("node:events");
const http = require("node:http");
const readline = require("node:readline");
const { AxeBuilder } = require("@axe-core/playwright");
const { chromium } = require("playwright-core");

const [link, scale, screenshots] = process.argv.slice(2);
const FAILURE_SHOWN_MS = 5000;
const LOOKS = [["light", 1360], ...(scale === "full" ? [["dark", 390], ["dark", 1360], ["light", 390]] : [])];
// An inspection takes seconds, so the bounded journey only opens the other pages.
const ALWAYS_INSPECTED = ["confirmation", "full-overview"];
const PAGES = {
  overview: "",
  activity: "activity",
  node: "node?node=n1",
  encryption: "encryption",
  step: "step?step=replace",
  ranges: "ranges",
  keys: "data",
  redis: "data?protocol=redis",
  tables: "data?protocol=dynamodb",
  queues: "data?protocol=sqs",
  buckets: "data?protocol=s3",
  users: "users",
  backups: "backups",
};

const answers = readline.createInterface({ input: process.stdin });
const problems = [];
let page, base;
let inspected = 0;

async function ask(task) {
  console.log(`do: ${task}`);
  await once(answers, "line");
}

const see = (text, within = "main", timeout) => page.locator(within).getByText(text).first().waitFor({ timeout });

async function open(path) {
  await page.goto(base + path);
  await page.locator('.panel[data-refresh="0"]').first().waitFor({ state: "detached" });
}

// Checks the current page in each look, and saves its screenshots.
async function inspect(name) {
  if (scale !== "full" && !ALWAYS_INSPECTED.includes(name)) return;
  for (const [colorScheme, width] of LOOKS) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 860 });
    // A hidden page does not replace its panels, so axe sees one state.
    await page.evaluate(() => Object.defineProperty(document, "hidden", { value: true, configurable: true }));
    await page.screenshot({ path: `${screenshots}/${name}-${colorScheme}-${width}.png`, fullPage: true, caret: "initial" });
    const { violations } = await new AxeBuilder({ page }).setLegacyMode().options({ preload: false }).analyze();
    await page.evaluate(() => delete document.hidden);
    for (const { id, impact, nodes } of violations) {
      const finding = `${name}: ${impact} finding ${id} at ${nodes[0].html}`;
      console.log(finding);
      if (["serious", "critical"].includes(impact)) problems.push(finding);
    }
    if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) problems.push(`${name} is too wide`);
    inspected++;
  }
  await page.emulateMedia({ colorScheme: "light" });
  await page.setViewportSize({ width: 1360, height: 860 });
}

async function inspectAllPages(state) {
  for (const [name, path] of Object.entries(PAGES)) {
    await open(path);
    await inspect(`${state}-${name}`);
  }
}

// Uses only the keyboard.
async function press(text) {
  for (let presses = 0; !(await page.evaluate((it) => document.activeElement.innerText === it, text)); presses++) {
    assert(presses < 100, `the keyboard does not reach ${text}`);
    await page.keyboard.press("Tab");
  }
  await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
}

async function runStep(title, typedName) {
  await open("");
  await press("Encryption");
  await press(`${title}…`);
  await see(/^passed$/);
  await page.getByLabel("Reason").fill("TICKET-17");
  await press("Start");
  await see("this cannot be undone");
  await page.getByLabel("Type the name of the cluster").fill(typedName);
  if (typedName !== "test") await inspect("confirmation");
  await press("Confirm");
}

async function encrypt() {
  await runStep("Encrypt the cluster", "another");
  await see('you typed "another"');
  await open("encryption");
  await see("A stolen disk would reveal everything");
  assert.deepEqual(await page.locator(".choices a").allInnerTexts(), ["Encrypt the cluster…", "Encrypt new values…"]);
  await runStep("Encrypt the cluster", "test");
  await see(/^finished$/);
  await open("encryption");
  await see("TICKET-17", "#timeline");
}

async function replaceKeys() {
  await runStep("Replace the DEKs", "test");
  await see(/^finished$/);
  await inspect("result");
  await open("encryption");
  // The KEK of this cluster is stored beside its data, so new DEKs do not protect a stolen disk.
  await see("the KEK is on the data's disk");
  const states = await page.locator("#timeline .badge").allInnerTexts();
  assert.deepEqual(states, ["active", "active", "retired", "retired"]);
}

// A server on another port of the same host knows the secret path, and still gets nothing.
async function attackFromAnotherPort(context) {
  const cookies = [];
  const server = http.createServer((request, response) => {
    cookies.push(request.headers.cookie);
    response.setHeader("content-type", "text/html");
    response.end(`<form method="post" action="${base}start"><button name="step" value="rotate-raft">go</button></form>`);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const attacker = await context.newPage();
  await attacker.goto(`http://127.0.0.1:${server.address().port}/`);
  const read = (url) => fetch(url, { credentials: "include" }).then((it) => it.text(), () => "refused");
  assert.equal(await attacker.evaluate(read, `${base}users`), "refused");
  const [response] = await Promise.all([attacker.waitForResponse(`${base}start`), attacker.click("button")]);
  assert.equal(response.status(), 403);
  assert.equal((await attacker.goto(link)).status(), 403);
  assert(!cookies.some(Boolean), "another port has received the cookie");
  await attacker.close();
  server.close();
}

async function showHostileValues() {
  for (const path of ["data", "data?protocol=redis", "data?protocol=dynamodb&in=orders", "data?protocol=s3&in=site"]) {
    await open(path);
    assert(!(await page.content()).includes("top-secret"));
    await page.getByRole("row").filter({ hasText: "<script>" }).getByRole("link").click();
    await see("top-secret-");
    assert.equal(await page.locator("main img, main script").count(), 0);
  }
  await inspect("value");
}

async function compareTimes() {
  const median = async (work) => {
    const times = [];
    for (let round = 0; round < 7; round++) {
      const start = performance.now();
      await work();
      times.push(performance.now() - start);
    }
    return times.sort((a, b) => a - b)[3];
  };
  for (const [name, path] of Object.entries(PAGES)) {
    await open(path);
    const shown = await page.locator(".panel footer div .command").allTextContents();
    await page.goto("about:blank");
    const ofPage = await median(async () => {
      const url = new URL(base + path);
      const text = await (await page.request.get(url.href)).text();
      for (const [, late] of text.split("<main")[1].matchAll(/id="(\w+)" data-refresh="0"/g)) {
        url.searchParams.set("panel", late);
        await page.request.get(url.href);
      }
    });
    const times = [];
    for (const command of new Set(shown)) times.push(await median(() => ask(`time ${command}`)));
    const [sum, slowest] = [times.reduce((a, b) => a + b), Math.max(...times)].map(Math.round);
    console.log(`time of ${name}: ${Math.round(ofPage)} ms; its ${times.length} commands: ${sum} ms, the slowest ${slowest} ms`);
  }
}

async function killLeaderAndSee(text) {
  await ask("kill the leader");
  const start = Date.now();
  await see(text, "#cluster", FAILURE_SHOWN_MS);
  console.log(`${text} was shown after ${Date.now() - start} ms`);
  const isCut = (link) => link.getBoundingClientRect().right > link.closest(".scroll").getBoundingClientRect().right;
  if (await page.locator("#cluster td.link a").first().evaluate(isCut)) problems.push("the link to a member is cut off");
}

async function journey(context) {
  page = await context.newPage();
  page.setDefaultTimeout(60_000);
  page.on("dialog", (dialog) => problems.push(`a script has opened ${dialog.message()}`) && dialog.dismiss());
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("console", (message) => /Content.Security.Policy/i.test(message.text()) && problems.push(message.text()));
  await page.goto(link);
  base = page.url();
  if (scale === "full") await inspectAllPages("empty");

  await ask("start the load");
  await encrypt();
  if (scale === "full") await replaceKeys();
  await ask("check the writes");
  await attackFromAnotherPort(context);
  await showHostileValues();

  await ask("elastickv-admin user add shop write=redis:shop:* read=table:orders");
  await ask("elastickv-admin backup schedule file://DIR/backups --every 10s");
  await ask("elastickv-admin encryption rotate-dek --purpose storage --reason quarterly");
  await ask("split");
  await ask("plant a hot key");
  await open("encryption");
  await press("Count the values");
  await see(/^finished$/);
  await open("ranges");
  await see("flash-sale", "#heat");
  await see("Redis 0", "#heat");
  await open("");
  await see("flash-sale in redis/0 is a hot key", "#findings");
  await see("redis", "#activity .legend");
  await open("ranges");
  await ask("find the hot key");
  await see(scale === "full" ? /of 1000\d ranges/ : /of 100\d ranges/, "#list");
  await inspectAllPages("full");
  await ask("stop the load");
  if (scale === "full") await compareTimes();

  await open("");
  await see("Available", "#cluster");
  await killLeaderAndSee("UNKNOWN");
  await see("1 member down", "#cluster");
  await killLeaderAndSee("1 of 3 members answer");
  await see("Unavailable", "#cluster");
  await see("FAULT", "#findings");
  await inspect("no-quorum");
  await ask("stop the console");
  await see("The console does not answer");
  await page.locator("#cluster.stale").waitFor();
  await inspect("stale");

  assert.deepEqual(problems, []);
  console.log(`${inspected} screenshots; no serious finding of axe, and no violation of the content security policy`);
  // The control: the listener must notice a real violation.
  await page.evaluate(() => document.body.insertAdjacentHTML("beforeend", '<p style="color: red">'));
  await page.evaluate(() => new Promise(requestAnimationFrame));
  assert(problems.length > 0);
}

(async () => {
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu"] });
  try {
    await journey(await browser.newContext());
  } catch (error) {
    console.log(error, problems, await page.innerText("body"));
    process.exitCode = 1;
  }
  await browser.close();
  process.exit();
})();
