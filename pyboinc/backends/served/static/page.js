// The page for people. It asks for JSON and puts texts on the page as texts, never as HTML: what
// is shown was written by strangers.
"use strict";

const path = document.body.dataset.path;
const main = document.getElementById("main");
const summary = document.getElementById("summary");
const login = document.getElementById("login");
const STATES = ["done", "running", "queued", "failed"];
const PERIOD = 1000; // milliseconds between two looks
let shown = ""; // what the page shows, as JSON: nothing is drawn twice
let state = new URLSearchParams(location.search).get("state") || "";
let first = 0;

// Characters that nobody sees, or that show the letters around them in another order.
const HIDDEN = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;

function printable(text) {
  return String(text).replace(HIDDEN, (found) => `\\u{${found.codePointAt(0).toString(16)}}`);
}

function element(name, attributes, ...children) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(attributes || {})) {
    if (value !== null) made.setAttribute(key, value);
  }
  made.append(...children.map((child) => child instanceof Node ? child : printable(child)));
  return made;
}

// On a phone each cell stands on a line of its own, behind the name of its column.
function table(heads, rows, kind) {
  const line = (name, cells) => element("tr", {}, ...cells.map((cell, n) =>
    element(name, { class: [heads[n][1] || "", cell === "" ? "none" : ""].join(" ").trim() || null,
      "data-head": name === "td" ? heads[n][0] : null }, cell)));
  return element("div", { class: "wide" }, element("table", { class: kind || null },
    element("thead", {}, line("th", heads.map(([text]) => text))),
    element("tbody", {}, ...rows.map((cells) => line("td", cells)))));
}

function span(seconds) {
  if (seconds === null) return "-";
  if (seconds < 10) return `${seconds.toFixed(1)} s`;
  const whole = Math.round(seconds), pad = (n) => String(n).padStart(2, "0");
  const days = Math.floor(whole / 86400), hours = Math.floor(whole / 3600) % 24;
  if (days) return `${days} d ${hours} h`;
  const minutes = Math.floor(whole / 60) % 60;
  return hours ? `${hours}:${pad(minutes)}:${pad(whole % 60)}` : `${minutes}:${pad(whole % 60)}`;
}

function rate(perSecond) {
  if (perSecond === null) return "- jobs/s";
  for (const [unit, seconds] of [["s", 1], ["min", 60], ["h", 3600]]) {
    if (perSecond * seconds >= 1 || unit === "h") return `${(perSecond * seconds).toFixed(1)} jobs/${unit}`;
  }
}

function moment(seconds) {
  return seconds ? new Date(seconds * 1000).toLocaleString() : "-";
}

function percent(part) {
  return `${Math.floor(100 * part + 1e-9)} %`;
}

function part(name, fraction, title) {
  const made = element("span", { class: name, title: title || null });
  made.style.width = `${100 * fraction}%`;
  return made;
}

function jobLink(number) {
  return element("a", { href: `${path}jobs/${number}` }, String(number));
}

async function ask(what) {
  const answer = await fetch(path + what, { credentials: "same-origin" });
  if (answer.status === 401) {
    login.hidden = false;
    main.replaceChildren();
    summary.textContent = "The key of an account of this project is wanted.";
    return null;
  }
  if (answer.status === 404) throw new Error("There is no such job.");
  if (!answer.ok) throw new Error(`The project answers with status ${answer.status}.`);
  login.hidden = true;
  return answer.json();
}

// ------------------------------------------------------------ how the batch is

// The page is named after the program and its folder.
function drawTitle(names) {
  if (!names.folder) return;
  document.getElementById("title").replaceChildren(names.program || names.folder, " ",
    element("small", {}, names.program ? `in ${names.folder}` : ""));
}

function drawBatch(batch, list) {
  const jobs = batch.jobs, finished = jobs.done + jobs.failed, total = jobs.total || 1;
  const all = jobs.total > 0 && finished === jobs.total;
  const far = percent(batch.fraction_done);
  drawTitle(batch);
  summary.textContent = jobs.total === 0 ? "No jobs yet." :
    `${finished} of ${jobs.total} jobs finished` +
    (all ? ", all is done" : `, ${rate(batch.rate)}, ${span(batch.time_left)} left`);
  document.title = `${far} - ${document.getElementById("title").textContent.trim()}`;
  const running = batch.fraction_done - finished / total; // the parts of running jobs that are done
  const bar = element("div", { class: "bar", role: "img", "aria-label": `${far} done` },
    part("done", jobs.done / total, `${jobs.done} done`),
    part("failed", jobs.failed / total, `${jobs.failed} failed`),
    part("running", jobs.total ? running : 0, "done of running jobs"));
  const tiles = element("ul", { class: "tiles" }, ...STATES.map((one) =>
    element("li", { id: `jobs-${one}` }, element("b", {}, jobs[one]),
      element("i", { class: one }), one)),
    element("li", { id: "retries" }, element("b", {}, batch.retries), "tried again"));
  const head = element("div", { class: "far" }, element("strong", { id: "far" }, far), bar);
  main.replaceChildren(head, tiles, ...drawAtWork(batch), ...drawErrors(batch.errors),
    ...drawResults(batch.results, all), ...drawJobs(list), ...drawHosts(batch.hosts));
}

function drawAtWork(batch) {
  if (!batch.at_work.length) return [];
  const left = batch.jobs.running - batch.at_work.length;
  return [element("h2", {}, "Running now"),
    element("ol", { class: "at-work" }, ...batch.at_work.map((one) => {
      const known = one.fraction > 0;
      return element("li", {},
        element("a", { href: `${path}jobs/${one.index}` }, element("b", {}, `Job ${one.index}`),
          element("code", {}, one.input)),
        element("span", { class: "where" }, `${one.host}, for ${span(Math.max(0, batch.time - one.sent))}`),
        element("span", { class: "much" }, known ? percent(one.fraction) : ""),
        ...(known ? [element("span", { class: "bar" }, part("running", one.fraction))] : []));
    })),
    ...(left > 0 ? [element("p", { class: "soft" }, `and ${left} more`)] : [])];
}

// Good results over time, a bar for each part of it.
function drawResults(results, all) {
  const counts = results.counts, most = Math.max(...counts, 1);
  if (counts.length < 4) return [];
  const svg = (name, attributes, ...children) => {
    const made = document.createElementNS("http://www.w3.org/2000/svg", name);
    for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
    made.append(...children);
    return made;
  };
  const each = rate(most / results.seconds);
  const chart = svg("svg", { viewBox: `0 0 ${counts.length * 10} 100`, preserveAspectRatio: "none",
    role: "img", "aria-label": `Results over time, at most ${each}` },
    ...counts.map((count, n) => svg("rect", { x: n * 10 + 1, width: 8,
      y: 100 - 100 * count / most, height: 100 * count / most }, svg("title", {}, String(count)))));
  return [element("h2", {}, "Results over time"),
    element("figure", {}, element("figcaption", { class: "most" }, each), chart,
      element("figcaption", {}, element("span", {}, moment(results.since)),
        element("span", {}, all ? "" : "now")))];
}

function drawErrors(errors) {
  if (!errors.length) return [];
  return [element("h2", {}, "What went wrong"), table(
    [["Cause", "text"], ["Instances", "number"], ["See job", "number"]],
    errors.map((one) => [one.cause, one.instances, jobLink(one.job)]))];
}

function drawJobs(list) {
  const links = ["", ...STATES].map((one) => {
    const link = element("a", { href: one ? `?state=${one}` : "?",
      "aria-current": one === state ? "page" : null }, one || "all");
    link.addEventListener("click", (event) => {
      event.preventDefault();
      history.replaceState(null, "", link.getAttribute("href"));
      [state, first] = [one, 0];
      look();
    });
    return link;
  });
  const more = [];
  if (first > 0) more.push(step("from the first", 0));
  if (list.next !== null) more.push(step(`from job ${list.next} on`, list.next));
  return [element("h2", {}, "Jobs"), element("nav", { "aria-label": "Jobs by state" }, ...links),
    table([["Job"], ["State"], ["Input", "value"], ["Result", "value"], ["Host"]],
      list.jobs.map((one) => [jobLink(one.index),
        element("span", { class: `state ${one.state}` }, one.state), one.input,
        one.output || one.reason, one.host]), "jobs"),
    element("nav", { "aria-label": "More jobs" }, ...more)];
}

function step(text, number) {
  const button = element("button", { type: "button" }, text);
  button.addEventListener("click", () => { first = number; look(); });
  return button;
}

function drawHosts(hosts) {
  if (!hosts.length) return [];
  return [element("h2", {}, "Hosts"), table(
    [["Host"], ["What"], ["Good", "number"], ["Errors", "number"], ["Running", "number"],
      ["Last report"]],
    hosts.map((one) => [one.name,
      one.kind === "client" ? `BOINC ${one.client}, ${one.cpus} CPUs, ${one.system}` : one.kind,
      one.successes, one.errors, one.running, moment(one.last_report)]))];
}

// ------------------------------------------------------------ one job

function drawJob(job) {
  drawTitle(job);
  summary.textContent = `Job ${job.index} (${job.name}): ${job.state}` +
    (job.fraction > 0 && job.state === "running" ? `, ${percent(job.fraction)}` : "");
  document.title = summary.textContent;
  const values = [["Input", job.input], ["Calls", job.calls], ["Result", job.output],
    ["Why it failed", job.reason]].filter(([, text]) => text).flatMap(([name, text]) =>
    [element("h2", {}, name), element("pre", { class: "value" }, text)]);
  const instances = job.instances.flatMap((one) => [
    element("h2", {}, `On ${one.host}: ${one.outcome}`),
    element("p", { class: "soft" }, one.outcome === "in progress" ? `since ${moment(one.sent)}` :
      `${moment(one.sent)} to ${moment(one.received)}, ${span(one.elapsed)} of computing, ` +
      (one.signal ? `ended by signal ${one.exit_status}` : `exit status ${one.exit_status}`)),
    ...one.trickles.map((said) =>
      element("p", { class: "said" }, `${moment(said.time)}: ${said.text}`)),
    element("pre", { class: "printed" }, one.stderr || (one.outcome === "in progress" ?
      "It printed nothing so far. BOINC's clients send it when the job has ended." :
      "It printed nothing.")),
  ]);
  main.replaceChildren(element("p", {}, element("a", { href: path }, "All jobs")),
    element("p", { class: "soft" }, `${job.slave}, quorum ${job.quorum}, at most ` +
      `${span(job.delay_bound)} for each attempt, ${job.input_bytes} bytes of input`),
    ...values, ...instances);
}

// ------------------------------------------------------------ again and again

const number = location.pathname.match(/jobs\/([0-9]+)$/);

async function look() {
  try {
    if (number) {
      const job = await ask(`api/jobs/${number[1]}`);
      if (job && JSON.stringify(job) !== shown) {
        shown = JSON.stringify(job);
        drawJob(job);
      }
    } else {
      const batch = await ask("api/batch");
      const list = batch && await ask(`api/jobs?state=${encodeURIComponent(state)}&first=${first}`);
      const now = batch && JSON.stringify([{ ...batch, time: 0 }, list, state, first]);
      if (list && now !== shown) {
        shown = now;
        drawBatch(batch, list);
      }
    }
    summary.classList.remove("stale");
  } catch (problem) {
    shown = "";
    summary.textContent = problem instanceof TypeError
      ? "The project does not answer; this page asks again." : problem.message;
    summary.classList.add("stale");
  }
}

login.addEventListener("submit", async (event) => {
  event.preventDefault();
  const answer = await fetch(`${path}login`, { method: "POST", body: new URLSearchParams(new FormData(login)) });
  document.getElementById("refused").textContent = answer.ok ? "" : "This is no account key of the project.";
  if (answer.ok) { login.reset(); look(); }
});

(async () => {
  for (;;) {
    if (!document.hidden) await look();
    await new Promise((wake) => setTimeout(wake, PERIOD));
  }
})();
