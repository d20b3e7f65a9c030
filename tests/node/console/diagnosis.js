// Plants one problem at a time. The overview must show it without a reload, and one click must lead to its cause.
//
// tests/suites/console/diagnosis.rs runs this script, with the arguments and the protocol of journey.js.
"use strict";

const assert = require("node:assert");
const { execFileSync } = require("node:child_process");
const { once } = require("node:events");
const readline = require("node:readline");
const { chromium } = require("playwright-core");

const [link, , screenshots] = process.argv.slice(2);
const PROBLEMS = {
  "hot-key": {
    plant: "hot-key",
    finding: "flash-sale in redis/0 is a hot key",
    cause: ["#heat", /flash-sale.*Redis 0/],
  },
  quota: {
    plant: "elastickv-admin quota set kv:cart/* 1KiB",
    finding: "kv:cart/* has used up its quota",
    cause: ["#users tr", /shop.*kv:cart\/\* is full/s],
    heal: "elastickv-admin quota remove kv:cart/*",
  },
  "slow-disk": {
    plant: "slow-disk 3s",
    finding: "n2 has a slow disk",
    cause: [".chart", /Sync time.*n2 [\d.]+s$/],
  },
  lag: {
    plant: "slow-link 20000",
    finding: /n3 is .* behind/,
    cause: ["main", /have not arrived.*network.*Lag.*n3 [\d.]+s\s*CPU/s],
  },
  backup: {
    plant: "mv DIR/backups DIR/away && touch DIR/backups",
    finding: "the scheduled backups fail",
    cause: [".notice", /the scheduled backups fail.*\/backups/],
    heal: "rm DIR/backups && mv DIR/away DIR/backups",
  },
};

const answers = readline.createInterface({ input: process.stdin });

async function ask(task) {
  console.log(`do: ${task}`);
  await once(answers, "line");
}

async function diagnose(page) {
  await ask("elastickv-admin encryption enable --yes --expect-cluster test");
  await ask("elastickv-admin user add shop write=kv:cart/* read=table:orders");
  await ask("elastickv-admin backup schedule file://DIR/backups --every 5s");
  await page.goto(link);
  const overview = page.url();
  const save = (name) => page.screenshot({ path: `${screenshots}/planted-${name}.png`, fullPage: true, caret: "initial" });
  for (const [name, { plant, finding, cause, heal }] of Object.entries(PROBLEMS)) {
    await page.goto(overview);
    await page.locator("#examined").waitFor();
    const shown = page.locator("#findings .finding", { hasText: finding });
    assert.equal(await shown.count(), 0, `${name} is shown before it is planted`);
    await ask(plant);
    const start = Date.now();
    await shown.first().waitFor();
    console.log(`after ${Date.now() - start} ms: ${await shown.locator(".strong").first().innerText()}`);
    await save(name);
    await shown.getByRole("link").first().click();
    await page.locator(cause[0], { hasText: cause[1] }).first().waitFor();
    await save(`${name}-cause`);
    await ask(heal ?? "heal");
    await ask("elastickv-admin cluster wait --for healthy");
  }
  await page.goto(`${overview}activity`);
  await page.locator(".chart").first().waitFor();
  await save("activity");
}

(async () => {
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu"] });
  const page = await browser.newPage({ viewport: { width: 1360, height: 860 } });
  page.setDefaultTimeout(90_000);
  try {
    await diagnose(page);
  } catch (error) {
    console.log(error, await page.innerText("body"));
    process.exitCode = 1;
  }
  await browser.close();
  process.exit();
})();
