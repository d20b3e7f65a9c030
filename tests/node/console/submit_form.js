// Uploads a file through a presigned S3 form in Chromium. Prints the HTTP status, or the network error.
//
// Usage: node submit_form.js '{"url": URL, "fields": {NAME: VALUE}}' FILE
"use strict";

const { execFileSync } = require("node:child_process");
const { chromium } = require("playwright-core");

async function main(form, file) {
  const { url, fields } = JSON.parse(form);
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu"] });
  const page = await browser.newPage();
  const inputs = Object.entries(fields).map(([name, value]) => `<input type="hidden" name="${name}" value="${value}">`);
  await page.setContent(`<form action="${url}" method="post" enctype="multipart/form-data">
    ${inputs.join("")}<input type="file" name="file"><button>Upload</button></form>`);
  await page.setInputFiles("[name=file]", file);
  const [request] = await Promise.all([page.waitForRequest(url), page.click("button")]);
  const response = await request.response();
  console.log(response ? `${response.status()}` : request.failure().errorText);
  await browser.close();
}

main(...process.argv.slice(2));
