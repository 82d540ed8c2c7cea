// Forms that make things: they are sent without leaving the page, so that nothing that was typed is lost, and show their command.

const say = (text) => {
  document.getElementById("said").textContent = text;
};

/** Sends what is typed; gives the answer and its page, or nothing if it was not taken. */
const send = async (form, submitter) => {
  const answer = await fetch(form.action, { method: "POST", body: new URLSearchParams(new FormData(form, submitter)) }).catch(() => undefined);
  if (!answer) return say("The coordinator is not responding. Your input is still in the form, so you can try again.");
  if (answer.status === 401) {
    return say("You were signed out, so nothing was done. Run `lote console` and open its link in another tab, then try again. Your input is still in the form.");
  }
  const text = await answer.text().catch(() => undefined);
  if (text === undefined) return say("The response from the coordinator was lost. Check whether the action was carried out before you try again.");
  return { answer, page: new DOMParser().parseFromString(text, "text/html") };
};

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (!form.matches("form.fields")) return;
  event.preventDefault();
  const buttons = [...form.querySelectorAll("button")];
  for (const button of buttons) button.disabled = true;
  const sent = await send(form, event.submitter);
  for (const button of buttons) button.disabled = false;
  if (!sent) return;
  if (sent.answer.redirected) {
    location.href = sent.answer.url;
    return;
  }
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
    const body = new URLSearchParams(new FormData(form));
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
