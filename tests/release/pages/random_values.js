// Runs in the console's page. Damages a stored value at random, and shows and compares it in every form.
// Returns the problems: an exception, a control character on the screen, or a difference that is wrong.
async function checkRandomValues(seed, key) {
  const names = ["api", "diff", "kubernetes", "value-lines"];
  const modules = await Promise.all(names.map((name) => import(new URL(`lib/${name}.js`, location).href)));
  const { call, diff, decoded, formsOf, linesOf } = Object.assign({}, ...modules);
  const stored = atob((await call("range", { key: btoa(key), serializable: true })).kvs[0].value);
  const original = await decoded(stored);
  const below = (bound) => (seed = (seed * 48271) % 2147483647) % bound;
  const textsOf = (lines, wanted) => lines.filter(({ kind }) => kind === wanted).map(({ text }) => text);
  const sorted = (...lists) => JSON.stringify(lists.flat().sort());
  const problems = [];
  for (let round = 0; round < 40; round++) {
    const at = below(stored.length);
    const value = await decoded(stored.slice(0, at) + String.fromCharCode(below(256)) + stored.slice(at + below(3)));
    for (const form of formsOf(value)) {
      const [before, after] = [linesOf(original, form), linesOf(value, form)];
      if (after.some((line) => /[^\P{C}\t\p{Cn}\p{Co}]/u.test(line))) problems.push(`${round} ${form}: not escaped`);
      const lines = diff(before, after);
      if (sorted(before, textsOf(lines, "added")) !== sorted(after, textsOf(lines, "removed"))) {
        problems.push(`${round} ${form}: wrong difference`);
      }
    }
  }
  return problems;
}
