// data.js strong|eventual: typed values, folders and files. The strong run uses the mouse, and the eventual one the keyboard.

const assert = require("node:assert/strict");
const { person } = require("./hands.js");
const harness = require("./harness.js");

const { duet, withInput } = harness;
const mode = process.argv[2];
const look = mode === "strong" ? harness.look : () => {};
const MARKUP = "<img src=x>";
/** One request deletes up to 10,000 keys. */
const LINES = 10_050;

const numbered = (length, make) => Array.from({ length }, (_, at) => make(String(at).padStart(5, "0")));
const lines = (records, end = "\n") => records.map((record) => JSON.stringify(record) + end).join("");
const parse = (text) => String(text).split("\n").filter(Boolean).map(JSON.parse);
const stored = (prefix) => parse(duet(`export shop - --prefix ${prefix}`));

function fill() {
  // With three copies, each replica has a write when the page reports it.
  for (const command of ["upgrade --raise", `ns create shop --mode ${mode}${mode === "eventual" ? " --copies 3" : ""}`]) duet(command);
  const log = numbered(LINES, (at) => ({ key: `log/line-${at}`, value: "x" }));
  const others = [{ key: "log/z/1", value: "" }, { key: "log/z/2", counter: "1" }, { key: "log0", value: "stays" }];
  withInput(lines([...log, ...others, ...numbered(70, (at) => ({ key: "prices", field: at, field_value: "1" }))]), "import shop - --format jsonl");
}

async function create(user, key, type, fill) {
  await user.press("New key");
  await user.type(/^Key/, key);
  await user.choose("Type", type);
  await fill();
  await user.press("Save");
  await user.sees(key, "#entry");
}

async function counter(page, user) {
  await create(user, "visits", "counter", () => user.type("Number", "9007199254740993"));
  await user.press("Add");
  await user.type("Amount", "1.5");
  await user.press("Save");
  await user.sees("takes a whole number", "dialog");
  await user.type("Amount", "2");
  await user.finish("Save");
  await user.sees("9007199254740995", ".large");
  await user.press("Set");
  await user.type("Number", "-4");
  duet("add shop visits 2");
  await user.press("Save");
  await user.sees("changed to 9007199254740997 meanwhile", "dialog");
  assert.equal(stored("visits")[0].counter, "9007199254740997");
  await user.finish("Save");
  assert.equal(stored("visits")[0].counter, "-4");
  await user.press("Delete");
  await user.finish("Delete the counter");
  assert.deepEqual(stored("visits"), []);
}

async function set(page, user) {
  await create(user, "tags", "set", () => user.type("First member", "red"));
  await user.press("New member");
  await user.type("Member", MARKUP);
  await user.finish("Save");
  await user.sees(MARKUP, "tbody");
  await user.press("Remove red");
  await user.finish("Remove");
  assert.deepEqual(stored("tags").map(({ member }) => member), [MARKUP]);
}

async function map(page, user) {
  await user.follow("prices map");
  await user.press("Next");
  await user.press("Edit 00051");
  await user.type("Value", "2.50");
  duet("map set shop prices 00051 9");
  await user.press("Save");
  await user.sees("changed meanwhile", "dialog");
  assert.equal(stored("prices")[51].field_value, "9");
  await user.sees("Now9", "dialog");
  await user.finish("Save");
  await user.sees("000512.50", "tbody");
  assert.equal(stored("prices")[51].field_value, "2.50");
  await look(page, "map");
  await user.type("Find a field", "00007");
  await user.press("Remove 00007");
  await user.finish("Remove");
  await user.press("Delete");
  await user.sees("69 fields", "dialog");
  await user.type("To confirm", "prices");
  await user.finish("Delete the map");
  await create(user, "prices", "map", async () => (await user.type("First field", "tea"), user.type("Value", "3")));
  assert.deepEqual(stored("prices"), [{ key: "prices", type: "map", field: "tea", field_value: "3" }]);
}

async function oneFile(page, user) {
  const content = Buffer.from([0xef, 0xbb, 0xbf, 13, 10, ...Array(256).keys()]);
  await create(user, "photo", "file", async () => (await user.upload(content), look(page, "new-key")));
  assert.equal(stored("photo")[0].value.base64, content.toString("base64"));
  assert.deepEqual(await user.download("Download"), content);
  await user.press("Upload");
  await user.upload("\ufeffsecond\r\n");
  await user.press("Save");
  await user.sees("second", "pre");
  assert.equal(stored("photo")[0].value, "\ufeffsecond\r\n");
}

async function manyRecords(page, user) {
  const expires_ms = Date.now() + 3_600_000;
  const records = [
    ...numbered(300, (at) => ({ key: `new/${at}`, value: "grüße" })),
    { key: "new/binary", value: { base64: "/wA=" }, expires_ms },
    { key: "new/counter", type: "counter", counter: "7" },
    { key: "new/map", type: "map", field: "", field_value: { base64: "/w==" } },
    ...["a", "b"].map((member) => ({ key: "new/set", type: "set", member, expires_ms })),
  ];
  await user.type("Filter keys", "new/");
  await user.press("Upload keys");
  for (const [content, message] of [
    ["", "has no records"],
    [[0x1f, 0x8b], "not UTF-8"],
    [`${lines(records.slice(0, 1))}{"key":`, "Line 2: this is not JSON"],
    ['{"key":"new/a"}', "expected one of"],
    ['{"key":"new/a","value":{"base64":"?"}}', "valid base64"],
    ['{"key":"other","value":""}', "other is not in this folder"],
  ]) {
    await user.upload(content);
    await user.sees(message, "dialog");
  }
  await user.upload(`\ufeff${lines([{ key: "new/00000", value: "replaced" }, ...records, { key: "new/old", value: "", expires_ms: 1 }], "\r\n")}`);
  await user.type("To confirm", "shop");
  await look(page, "upload");
  await user.finish("Upload");
  await user.sees("Uploaded 306 records. Left out 1 expired record.", "#said");
  const rounded = (record) => ({ ...record, expires_ms: Math.abs(record.expires_ms - expires_ms) < 60_000 });
  assert.deepEqual(stored("new/").map(rounded), records.map(rounded));
  await page.locator("#said:empty").waitFor({ state: "attached" });
  await user.follow("All keys");
  await user.press("Download all keys");
  assert.deepEqual(parse(await user.download("Download")), parse(duet("export shop -")));
}

async function backwards(page, user) {
  await user.press("A to Z");
  await user.sees(/^tags.*log\/folder$/, ".keys");
  await user.follow("log/ folder");
  await user.sees(/^z\/folderline-10049/, ".keys");
  const shown = page.locator(".keys bdi");
  const before = await shown.count();
  await page.getByText("Show more").click();
  await shown.nth(before).waitFor();
  const names = (await shown.allTextContents()).slice(1);
  assert.deepEqual(names, numbered(LINES, (at) => `line-${at}`).reverse().slice(0, names.length));
}

async function deleteFolder(page, user) {
  await page.reload();
  await user.press("Delete folder");
  await user.sees("This deletes 10,052 keys below log/", "dialog");
  await user.type("To confirm", "log\n");
  await look(page, "delete-folder");
  assert.equal(stored("log/").length, LINES + 2);
  await user.type("To confirm", "log/");
  await user.finish("Delete the folder");
  await user.sees("Deleted 10,052 keys.", "#said");
  assert.deepEqual(stored("log"), [{ key: "log0", value: "stays" }]);
}

async function deleteFolderWithNewline(page, user) {
  const byAddress = () => page.evaluate(() => (location.hash = "#/keys?name=shop&prefix=n%0Al/"));
  for (const open of [() => user.follow("n\\nl/ folder"), byAddress]) {
    withInput(lines([{ key: "n\nl/a", value: "x" }]), "import shop - --format jsonl");
    await open();
    await user.press("Delete folder");
    await user.sees("n\\nl/", ".literal");
    await user.type("To confirm", "n\\nl/");
    await user.finish("Delete the folder");
    assert.ok(!stored("n").some(({ key }) => key.includes("\n")));
  }
}

harness.run(async (openTab) => {
  fill();
  const page = await harness.openConsole(openTab);
  const user = person(page, mode === "strong" ? "mouse" : "keyboard");
  await user.follow("shop");
  await user.follow("Keys");
  for (const task of [counter, set, map, oneFile, manyRecords, backwards, deleteFolder, deleteFolderWithNewline]) await task(page, user);
});
