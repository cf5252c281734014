// Two ways to use a page. Both find controls as a screen reader does: by their role and their name.

const assert = require("node:assert/strict");

const mouse = (page) => ({
  use: (control) => control.click(),
  async type(field, text) {
    await field.click();
    await page.keyboard.press("Control+A");
    await page.keyboard.type(text);
  },
});

function keyboard(page) {
  /** Presses Tab or Shift+Tab until a control has the focus, and checks that the focus is visible. */
  async function reach(control) {
    for (let presses = 0; presses < 200; presses++) {
      const key = await control.evaluate((it) => {
        if (it === document.activeElement) return null;
        return it.compareDocumentPosition(document.activeElement) & Node.DOCUMENT_POSITION_FOLLOWING ? "Shift+Tab" : "Tab";
      });
      if (!key) return assert.notEqual(await control.evaluate((it) => getComputedStyle(it).outlineStyle), "none", `the focus on ${control}`);
      await page.keyboard.press(key);
    }
    assert.fail(`Tab does not reach ${control}`);
  }
  return {
    async use(control) {
      await reach(control);
      await page.keyboard.press((await control.getAttribute("type")) === "checkbox" ? "Space" : "Enter");
    },
    async type(field, text) {
      await reach(field);
      await page.keyboard.press("Control+A");
      await page.keyboard.type(text);
    },
  };
}

/** Returns the actions of a person who has only the "mouse" for controls, or only the "keyboard". */
function person(page, device) {
  const hand = { mouse, keyboard }[device](page);
  const named = (role, name) => page.getByRole(role, { name, exact: true }).first();
  return {
    follow: (name) => hand.use(named("link", name)),
    press: (name) => hand.use(named("button", name)),
    tick: (name) => hand.use(named("checkbox", name)),
    type: (label, text) => hand.type(page.getByLabel(label).and(page.locator("input, textarea")), text),
    /** Waits until a part of the page has a text. */
    sees: (text, part = "main") => page.locator(part).filter({ hasText: text }).first().waitFor(),
    misses: (text, part = "main") => page.locator(part).filter({ hasNotText: text }).first().waitFor(),
  };
}

module.exports = { person };
