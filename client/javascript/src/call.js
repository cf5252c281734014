// Sends a request to one node after another, as long as that is safe. docs/http.md has the rules.

import { LOGIN } from "./credentials.js";
import { DuetError, isPassing, timedOut } from "./error.js";
import { exchange } from "./http.js";
import { OutboxRoute } from "./outbox.js";
import { FIRST_POSITION, afterToken } from "./session.js";
import { backoff, onAbort, pause } from "./waiting.js";

/** @import { Answer, Outcome } from "./http.js" */
/** @import { Session } from "./session.js" */
/** @import { Request, Transport } from "./transport.js" */

/** The longest time that a node accepts for a request. */
const LONGEST_ATTEMPT = 60_000;
/** An attempt just before the deadline still gets this time. With less, a write would end as unknown without need. */
const SHORTEST_ATTEMPT = 500;
/** The time in which a node must stamp a small write. Each kB adds a millisecond. */
const STAMP_WINDOW = 1000;
/** The time in which a call looks for a node with a quorum. An outage of a site lasts longer than any timeout. */
const QUORUM_PATIENCE = 1500;
/** The results of running a write on the data. A strong namespace gives them to every copy of a numbered write. */
const VERDICTS = ["compare_failed", "wrong_type", "aborted", "lease_not_found", "lease_exists"];

/** One request with all its attempts. */
export class Call {
  #transport;
  #request;
  #repeat;
  #timeout;
  #deadline;
  #stampWindow;
  /** The end of the search for a quorum. It includes the wait for a slot, so that refused calls do not fail in waves. */
  #searchEnds = performance.now() + QUORUM_PATIENCE;
  /** The attempts after which the call has turned to the next address. */
  #failures = 0;
  /** The number of a numbered write, or 0. */
  #number = 0;
  /** @type {string | null} The position of a numbered write. An eventual namespace has none. */
  #position = null;
  #mayHaveRun = false;
  /** The node of the present attempt. */
  #node = 0;
  /** @type {number | undefined} */
  #nextNode;
  /** @type {OutboxRoute | undefined} */
  #route;
  /** @type {string | undefined} */
  #token;
  /** @type {{ node: number, error: DuetError } | undefined} The last refusal that has named a cause. */
  #refusal;

  /**
   * @param {Transport} transport
   * @param {Request} request
   */
  constructor(transport, request) {
    this.#transport = transport;
    this.#request = request;
    this.#repeat = request.repeat ?? (request.method === "GET" ? "always" : "never");
    this.#timeout = request.timeout ?? transport.timeout;
    this.#deadline = Math.min(request.deadline ?? Infinity, transport.deadline(request));
    this.#stampWindow = STAMP_WINDOW + Math.floor((request.body?.length ?? 0) / 1000);

    const usesOutbox = this.#mayDefer || request.query?.deferred;
    if (request.session && usesOutbox) this.#route = new OutboxRoute(request.session.writes.outbox, this.#mayDefer);
  }

  /** @returns {Promise<Answer & { node: number }>} */
  async run() {
    const { session, signal } = this.#request;
    signal?.throwIfAborted();
    if (!session) return this.#retry();

    return session.inSlot(this.#request, this.#deadline, async () => {
      const { effect } = this.#request;
      while (effect && session.writes.couldBeUndone(effect)) {
        const hasEnded = await session.writes.ends.wait(this.#deadline, signal);
        if (!hasEnded) throw timedOut("an earlier write of this key, whose outcome is unknown");
      }
      if (this.#repeat === "numbered") {
        this.#number = session.writes.begin();
        this.#position = session.writes.position;
      }

      const abandon = () => {
        if (effect && this.#position) session.writes.abandon(this.#number, effect);
      };
      const stopListening = onAbort(signal, abandon);
      try {
        return await this.#retry();
      } catch (error) {
        if (error instanceof DuetError && error.kind === "unknown") abandon();
        throw error;
      } finally {
        stopListening();
        session.writes.end(this.#number);
      }
    });
  }

  get #timeLeft() {
    return this.#deadline - performance.now();
  }

  get #mayDefer() {
    return Boolean(this.#request.query?.defer);
  }

  async #retry() {
    const { addresses } = this.#transport;
    for (let round = 0; ; round++) {
      const { answer, error } = await this.#attempt();
      if (!error) return this.#succeed(answer);

      this.#learnFrom(error, answer);
      const retryAfter = answer?.status === 429 ? 1000 * Number(answer.headers.get("retry-after")) : 0;
      const delay = retryAfter || (round < addresses.urls.length ? 0 : backoff(round));
      const hasAskedAll = this.#failures >= addresses.urls.length && performance.now() + delay > this.#searchEnds;
      const isCutOff = hasAskedAll && this.#refusal?.error.code === "no_quorum" && !this.#mayHaveRun;
      if (isCutOff || !this.#mayRetry(error) || delay >= this.#timeLeft) throw this.#fail(error);

      if (delay) await pause(delay, this.#request.signal);
      if (this.#timeLeft <= 0) throw this.#fail(error);
    }
  }

  /** @returns {Promise<Outcome>} */
  async #attempt() {
    const { path, session, signal } = this.#request;
    if (this.#request.needsStrong && !this.#position) {
      return { error: new DuetError("unsupported", "caller", "the namespace is eventual") };
    }
    try {
      if (path !== LOGIN) this.#token = await this.#transport.credentials.token(this.#deadline, signal);
      this.#chooseNode();
      if (this.#request.streams && this.#transport.addresses.badGateways.has(this.#node)) await this.#checkProxy();
      if (session) await this.#prepare(session);
      if (this.#timeLeft <= 0) throw timedOut("its turn");
    } catch (error) {
      signal?.throwIfAborted();
      if (!(error instanceof DuetError)) throw error;
      return { error: withoutEffect(error) };
    }
    if (!session) return this.#send(this.#request);
    return this.#route ? this.#sendToOutbox(session, this.#route) : this.#sendInSession(session);
  }

  /**
   * Throws unless a short request passes the proxy. nginx tries a failed node with one request every ten seconds, and trusts the
   * node again when that request ends. A watch does not end, so the node would stay closed to all other requests.
   */
  async #checkProxy() {
    const { error } = await this.#send({ method: "GET", path: "/v1/ready" });
    // A node that is not ready, or that lacks this route, has answered as well.
    if (error && this.#transport.addresses.badGateways.has(this.#node)) throw error;
  }

  #chooseNode() {
    const node = this.#nextNode ?? this.#transport.addresses.first(this.#request.path);
    this.#node = this.#route?.choose(node, this.#mayHaveRun) ?? node;
  }

  /**
   * Asks an address until its load balancer picks the right node.
   * @param {Session} session
   * @param {OutboxRoute} route
   * @returns {Promise<Outcome>}
   */
  async #sendToOutbox(session, route) {
    for (;;) {
      const cannotRun = route.lacksId && this.#transport.clock.isKnown;
      const outcome = await this.#sendInSession(session);
      const miss = route.observe(outcome);
      if (!miss) return outcome.error && cannotRun ? { ...outcome, error: withoutEffect(outcome.error) } : outcome;

      if (miss.delay) await pause(Math.min(miss.delay, this.#timeLeft), this.#request.signal);
      if (this.#timeLeft <= 0) return { error: miss.error };
      this.#node = route.choose(this.#node, this.#mayHaveRun);
    }
  }

  /**
   * Learns the cluster's time, waits for the limits of unsettled writes, and shortens the session. Most requests need none of this.
   * @param {Session} session
   */
  async #prepare(session) {
    const { effect, signal } = this.#request;
    const { clock } = this.#transport;

    // A numbered write learns the time from the refusal of its first position.
    if (effect && !this.#number && !clock.isKnown && session.writes.position === FIRST_POSITION) {
      const { answer, error } = await this.#sendEmptyBatch(session, []);
      if (error) throw error;
      session.writes.position = answer.headers.get("duet-position");
    }

    const wait = this.#earlierLimit(session) - clock.now;
    if (wait > 0) await pause(Math.min(wait, this.#timeLeft), signal);
    if (wait > 0 && this.#timeLeft <= 0) throw timedOut("an earlier write of this key, whose outcome is unknown");

    while (this.#timeLeft > 0) {
      const tokens = session.tokensToJoin();
      if (!tokens) return;

      const { answer, error } = await this.#sendEmptyBatch(session, tokens);
      const joined = answer?.headers.get("duet-session");
      if (joined && joined.split(",").length < tokens.length) continue;
      if (error) throw error;
      return;
    }
  }

  /**
   * Returns the time after which this write must be stamped, or 0.
   * @param {Session} session
   */
  #earlierLimit(session) {
    const { effect } = this.#request;
    return effect && this.#transport.clock.isKnown ? session.unsettled.limitFor(effect) : 0;
  }

  /**
   * Sends a request that needs no permission and changes nothing. Its answer joins the tokens into one.
   * @param {Session} session
   * @param {string[]} tokens
   */
  async #sendEmptyBatch(session, tokens) {
    const headers = { "duet-session": tokens.join() };
    const outcome = await this.#send({ method: "POST", path: `${session.path}/batch`, headers, body: "{}" });
    session.answered(tokens, outcome.answer?.headers.get("duet-session"));
    return outcome;
  }

  /** @param {Session} session */
  async #sendInSession(session) {
    const { effect, signal, onAnswer } = this.#request;
    const { clock } = this.#transport;
    const { tokens } = session;
    const after = this.#earlierLimit(session);
    const needsLimit = effect && !this.#position && clock.isKnown;
    const limit = needsLimit ? Math.max(clock.now, after) + this.#stampWindow : 0;
    const headers = {
      ...this.#request.headers,
      ...(this.#position && session.writes.headers(this.#number, this.#position)),
      "duet-session": [...tokens, ...afterToken(after)].join(),
      "duet-before-ms": limit > 0 && String(limit),
      "duet-node": this.#route?.id,
    };

    const remember = () => {
      if (needsLimit) session.unanswered(effect, limit);
    };
    // The caller's next write can follow the abort at once, before this function continues.
    signal?.throwIfAborted();
    const stopListening = onAbort(signal, remember);
    const outcome = await this.#send({ ...this.#request, ...this.#methodAndQuery(), headers }).finally(stopListening);
    if (outcome.error?.kind === "unknown") remember();

    if (outcome.answer) {
      session.answered(tokens, outcome.answer.headers.get("duet-session"));
      onAnswer?.(outcome.answer);
    }
    return outcome;
  }

  #methodAndQuery() {
    const { method, effect } = this.#request;
    const query = { ...this.#request.query };
    if (this.#mayDefer && this.#mayHaveRun) query.defer = "repeated";

    // After a broken connection, nginx repeats these methods on another node, and hides that the first copy may have run.
    const proxyMayRepeat = method === "PUT" || method === "DELETE";
    if (effect && proxyMayRepeat && this.#transport.clock.isKnown) return { method: "POST", query: { ...query, _method: method } };
    return { method, query };
  }

  /** @param {Request} request */
  async #send(request) {
    const { addresses, clock, credentials, sender } = this.#transport;
    const { signal } = this.#request;
    const headers = { ...request.headers, authorization: this.#token && `Bearer ${this.#token}` };
    const time = Math.min(this.#timeout / 3, LONGEST_ATTEMPT, Math.max(this.#timeLeft, SHORTEST_ATTEMPT));
    const outcome = await exchange(sender, addresses.urls[this.#node], { ...request, headers, signal }, time);

    const { answer, error } = outcome;
    if (answer) clock.observe(answer.headers);
    if (answer?.status === 502) addresses.badGateways.add(this.#node);
    else if (answer) addresses.badGateways.delete(this.#node);
    if (!answer || error?.kind === "unknown") addresses.avoid(request.path, this.#node);
    if (error?.code === "invalid_token" && credentials.refused(this.#token)) error.kind = "retry";
    return outcome;
  }

  /**
   * Notes whether a failed attempt may have run, and decides how the next attempt differs.
   * @param {DuetError} error
   * @param {Answer} [answer]
   */
  #learnFrom(error, answer) {
    const { session } = this.#request;
    if (session && answer && this.#isPositionOutdated(error)) {
      this.#position = answer.headers.get("duet-position");
      session.writes.position = this.#position;
      this.#mayHaveRun = false;
      return;
    }
    if (error.code === "invalid_token") return;

    if (error.code === "late") this.#stampWindow *= 2;
    if (error.kind === "unknown" && this.#repeat !== "always") this.#mayHaveRun = true;
    if (answer && error.kind !== "unknown" && error.kind !== "fatal" && !isSilence(error)) {
      this.#refusal = { node: this.#node, error };
    }
    if (isPassing(error)) this.#route?.avoidNode();
    this.#failures++;
    this.#nextNode = this.#transport.addresses.after(this.#node);
  }

  /**
   * Returns whether no copy of a numbered write has run, and none can run with its position.
   * @param {DuetError} error
   */
  #isPositionOutdated({ code }) {
    if (!this.#position) return false;
    // `session_expired` speaks only for this copy. But every copy with the first position is refused.
    if (code === "session_expired") return !this.#mayHaveRun || this.#position === FIRST_POSITION;
    return code === "epoch_changed";
  }

  /** @param {DuetError} error */
  #mayRetry(error) {
    if (!isPassing(error)) return false;
    if (!this.#mayHaveRun || this.#repeat === "idempotent") return true;
    return this.#position !== null && error.code !== "session_expired";
  }

  /** @param {Answer} answer */
  #succeed(answer) {
    const { path, session, tellsMode } = this.#request;
    this.#transport.addresses.prefer(path, this.#node);
    if (session && tellsMode) session.writes.position = answer.headers.get("duet-position");
    return { ...answer, node: this.#node };
  }

  /**
   * Returns the error for the caller. If a copy may have run, it never says that nothing was done.
   * @param {DuetError} error
   */
  #fail(error) {
    if (this.#refusal) this.#transport.addresses.prefer(this.#request.path, this.#refusal.node);
    if (error.code !== "timed_out" && isSilence(error)) this.#route?.giveUp();

    const coversAllCopies = this.#position !== null && VERDICTS.includes(error.code);
    if (this.#mayHaveRun && !coversAllCopies) {
      return new DuetError("outcome_unknown", "unknown", `the write may have run: ${error.message}`);
    }
    return this.#refusal && isSilence(error) ? this.#refusal.error : withoutEffect(error);
  }
}

/**
 * Returns whether an error says only that no node has answered.
 * @param {DuetError} error
 */
const isSilence = (error) => isPassing(error) && ["unreachable", "timed_out", "http_error"].includes(error.code);

/**
 * Returns the error of a request that has certainly changed nothing.
 * @param {DuetError} error
 */
const withoutEffect = (error) => (error.kind === "unknown" ? new DuetError(error.code, "retry", error.message) : error);
