// A form above the page, for one action. It stays open until the action has succeeded, and shows each refusal.

import { h, redraw, say } from "./dom.js";
import { FINDING_OUT, surely } from "./outcome.js";
import { failure } from "./parts.js";
import { excerpt } from "./values.js";

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {string} [action] The text of the button. Without one, the dialog only informs.
 * @property {boolean} [isWide]
 * @property {boolean} [danger] Whether the action removes something.
 * @property {string} [confirm] The name that the user must type, because the action cannot be undone.
 * @property {Record<string, any>} [values] The first values of the fields.
 * @property {(form: Form) => any} body
 * @property {() => boolean} [isReady]
 * @property {(values: Record<string, any>, form: Form) => Promise<string>} [run] Returns a sentence with the result. It is
 *   repeated if its answer is lost.
 * @property {(values: Record<string, any>) => Promise<boolean>} [hasHappened] Needed if a repetition would fail or do harm.
 * @property {() => void} [closed]
 */

/** @type {Form | null} */
let open = null;

/** @param {Question} question */
export function ask(question) {
  closeDialog();
  open = new Form(question);
  redraw();
  document.querySelector("dialog")?.showModal();
  return open;
}

export const closeDialog = () => open?.close();

export const dialog = () => open?.view();

/** Returns a name with its control characters as escapes, because a text field cannot take them. */
const typable = (name) => name.replace(/[\p{Cc}\ufeff]/gu, excerpt);

class Form {
  /** Long actions stop at their next step when this is set. */
  isClosed = false;
  /** Whether an earlier attempt of the action may have run. */
  isInDoubt = false;
  #question;
  #isBusy = false;
  #error = null;
  #progress = "";

  /** @param {Question} question */
  constructor(question) {
    this.#question = question;
    this.values = { ...question.values };
  }

  /** @type {(name: string, label: any, attributes?: Record<string, any>) => any} */
  text(name, label, { hint, ...attributes } = {}) {
    const marks = { readonly: this.#isBusy, value: this.values[name] ?? "", oninput: this.#setter(name, "value"), autocomplete: "off", autocapitalize: "none", spellcheck: "false" };
    return h("label", { key: name }, h("span", label), h(attributes.rows ? "textarea.mono" : "input", { ...marks, ...attributes }), hint && h("small.quiet", hint));
  }

  /** @param {string[][]} options Values with their texts. */
  choice(name, label, options, hint) {
    const option = ([value, text = value]) => h("option", { key: value, value, selected: value === this.values[name] }, text);
    return h("label", { key: name }, label, h("select", { onchange: this.#setter(name, "value") }, options.map(option)), hint && h("small.quiet", hint));
  }

  check(name, label) {
    return h("label.option", { key: name }, h("input", { type: "checkbox", checked: Boolean(this.values[name]), onchange: this.#setter(name, "checked") }), label);
  }

  /** Shows the progress of a long action. */
  report(progress) {
    this.#progress = progress;
    redraw();
  }

  fail(error) {
    this.#error = error;
    redraw();
    document.querySelector("dialog [role=alert]")?.scrollIntoView({ block: "center" });
  }

  close() {
    if (this.isClosed) return;
    [this.isClosed, open] = [true, null];
    // This returns the focus to the button that has opened the dialog.
    document.querySelector("dialog")?.close();
    this.#question.closed?.();
    redraw();
  }

  view() {
    const { title, action, danger, confirm, body, isWide } = this.#question;
    const close = () => this.close();
    return h(
      "dialog",
      { class: isWide && "broad", "aria-labelledby": "question", onclose: close },
      h(
        "form",
        { onsubmit: (event) => (event.preventDefault(), this.#submit()) },
        h("h2", { id: "question" }, title),
        body(this),
        confirm && this.text("confirmation", ["This cannot be undone. To confirm, type ", h("bdi.mono.literal", typable(confirm))]),
        this.#progress && h("p.quiet", { key: "progress", role: "status" }, this.#progress),
        failure(this.#error),
        h(
          "div.row.end",
          h("button", { type: "button", onclick: close }, this.#isBusy ? "Stop" : action ? "Cancel" : "Close"),
          action && h("button", { class: danger ? "danger" : "primary", "aria-disabled": String(!this.#mayRun()) }, action),
        ),
      ),
    );
  }

  #setter(name, property) {
    return ({ target }) => {
      this.values[name] = target[property];
      redraw();
    };
  }

  #mayRun() {
    const { confirm, isReady } = this.#question;
    return !this.#isBusy && (!confirm || this.values.confirmation === typable(confirm)) && (isReady?.() ?? true);
  }

  async #submit() {
    if (!this.#mayRun()) return;
    [this.#isBusy, this.#error] = [true, null];
    this.report("Working…");
    const { run, hasHappened } = this.#question;
    const inDoubt = () => ((this.isInDoubt = true), this.report(FINDING_OUT));
    try {
      const help = { hasHappened: hasHappened && (() => hasHappened(this.values)), inDoubt, isStopped: () => this.isClosed };
      const result = (await surely(() => run(this.values, this), help)) ?? "The answer was lost, but the change is made.";
      this.close();
      say(result);
    } catch (error) {
      [this.#isBusy, this.isInDoubt, this.#progress] = [false, false, ""];
      if (this.isClosed) say(`${this.#question.title}: ${error.message}`);
      this.fail(error);
    }
  }
}
