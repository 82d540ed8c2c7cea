// Forms that make things: they are sent without leaving the page, so that nothing that was typed is lost, and show their command.

const say = (text) => {
  document.getElementById("said").textContent = text;
};

/** Sends what is typed; gives the answer and its page, or nothing if it was not taken. */
const send = async (form, body) => {
  const answer = await fetch(form.action, { method: "POST", body }).catch(() => undefined);
  if (!answer) return say("The coordinator is not responding. Your input is still in the form, so you can try again.");
  if (answer.status === 401) {
    return say("You were signed out, so nothing was done. Run `lote console` and open its link in another tab, then try again. Your input is still in the form.");
  }
  const text = await answer.text().catch(() => undefined);
  if (text === undefined) return say("The response from the coordinator was lost. Check whether the action was carried out before you try again.");
  return { answer, page: new DOMParser().parseFromString(text, "text/html") };
};

/** The next moment at which the browser's clock shows a time such as 02:00; nothing for any other text. */
const nextTimeOfDay = (text) => {
  const [, hours, minutes] = text.trim().match(/^([01]?\d|2[0-3]):([0-5]\d)$/) ?? [];
  if (!hours) return undefined;
  const at = new Date();
  if (at.setHours(hours, minutes, 0, 0) < Date.now()) {
    at.setDate(at.getDate() + 1);
    at.setHours(hours, minutes);
  }
  return `${at.toISOString().slice(0, 16)}Z`;
};

/** What is typed. A time of day gets its date here, because the coordinator does not know the user's time zone. */
const read = (form, submitter) => {
  const body = new URLSearchParams(new FormData(form, submitter));
  for (const field of form.querySelectorAll("[data-moments] input")) {
    body.set(field.name, nextTimeOfDay(field.value) ?? field.value);
  }
  return body;
};

const enableButtons = (form, isEnabled) => {
  for (const button of form.querySelectorAll("button")) button.disabled = !isEnabled;
};
// The Back button may restore the page as it was left.
window.addEventListener("pageshow", () => document.querySelectorAll("form.fields").forEach((form) => enableButtons(form, true)));

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (!form.matches("form.fields")) return;
  event.preventDefault();
  // A disabled button adds no value to its form, so read the form first.
  const body = read(form, event.submitter);
  enableButtons(form, false);
  const sent = await send(form, body);
  if (sent?.answer.redirected) {
    // The buttons stay disabled while the next page loads, because another click would create a second job.
    location.href = sent.answer.url;
    return;
  }
  enableButtons(form, true);
  if (!sent) return;
  const section = form.closest("section");
  section.innerHTML = sent.page.getElementById(section.id)?.innerHTML ?? section.innerHTML;
  section.querySelector("[aria-invalid], [role=alert]")?.focus();
  live(section);
});

// The command follows what is typed.
let due;
let asked = 0;
document.addEventListener("input", (event) => {
  const form = event.target.closest("form.fields:not(.upload)");
  if (!form) return;
  clearTimeout(due);
  due = setTimeout(async () => {
    const number = ++asked;
    const body = read(form);
    body.set("look", "command");
    const answer = await fetch(form.action, { method: "POST", body }).catch(() => undefined);
    const text = answer?.ok ? await answer.text().catch(() => undefined) : undefined;
    const fresh = text && new DOMParser().parseFromString(text, "text/html").getElementById("as-command");
    const shown = form.querySelector("#as-command");
    if (fresh && shown && number === asked) shown.innerHTML = fresh.innerHTML;
  }, 250);
});

const live = (part) => part.querySelectorAll("[data-look]").forEach((button) => { button.hidden = true; });
live(document);
