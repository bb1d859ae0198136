// Makes an element look like its counterpart in a newly fetched page, and keeps as many of its nodes as possible.
//
// The browser ties focus, selection, scroll position and open details to nodes, so they last as long as their node does.
// In a template, give an id to each row that can change its place, and to each <details>.

export function update(part, fetched) {
  const focused = document.activeElement;
  const scrolled = [...part.querySelectorAll("*")]
    .map((element) => ({ element, left: element.scrollLeft, top: element.scrollTop }))
    .filter(({ left, top }) => left || top);
  updateElement(part, fetched);
  // An element that has moved has lost its scroll position and the focus.
  for (const { element, left, top } of scrolled) {
    if (!element.scrollLeft && !element.scrollTop) element.scrollTo(left, top);
  }
  if (focused !== document.activeElement) focused?.focus({ preventScroll: true });
}

function updateElement(shown, fetched) {
  if (shown.isEqualNode(fetched)) return;
  const isUnedited = shown.matches("input, textarea") && shown.value === shown.defaultValue;
  for (const name of new Set([...shown.getAttributeNames(), ...fetched.getAttributeNames()])) {
    if (name === "open" && shown.matches("details")) continue; // the user decides that
    const value = fetched.getAttribute(name);
    if (value === null) shown.removeAttribute(name);
    else if (value !== shown.getAttribute(name)) shown.setAttribute(name, value);
  }
  updateChildren(shown, fetched);
  // Once the user has typed in a field, it stops following its default, even if the user has undone the change.
  if (isUnedited && shown.value !== shown.defaultValue) shown.value = shown.defaultValue;
}

function updateChildren(shown, fetched) {
  const partners = pair([...shown.children], [...fetched.children]);
  const kept = new Set(partners.values());
  for (const child of [...shown.children]) if (!kept.has(child)) child.remove();

  let last = null; // the children up to this one are finished
  const next = () => (last ? last.nextSibling : shown.firstChild);
  for (const wanted of fetched.childNodes) {
    const partner = partners.get(wanted);
    if (partner) {
      while (!kept.has(next())) next().remove(); // leftover text is no reason to move an element
      if (partner !== next()) shown.insertBefore(partner, next());
      updateElement(partner, wanted);
    } else if (wanted instanceof Text && next() instanceof Text) {
      if (next().data !== wanted.data) next().data = wanted.data;
    } else {
      shown.insertBefore(document.importNode(wanted, true), next());
    }
    last = next();
  }
  while (next()) next().remove();
}

// An element is only updated to one with the same identity. So a focused button never turns into another command.
function identity(element) {
  const names = element.matches("button, option") ? ["id", "name", "value", "selected"] : ["id", "name"];
  return JSON.stringify([element.tagName, ...names.map((name) => element.getAttribute(name))]);
}

// How to choose among siblings with the same identity, from the best evidence to none.
const LIKENESSES = [
  (shown, fetched) => shown.isEqualNode(fetched),
  (shown, fetched) => [...fetched.querySelectorAll("[id]")].some(({ id }) => shown.contains(document.getElementById(id))),
  (shown, fetched) => shown.getAttribute("class") === fetched.getAttribute("class"),
  () => true,
];

// Returns a map from each fetched element to the shown element that it continues, if there is one.
function pair(shown, fetched) {
  const partners = new Map();
  const shownGroups = groupByIdentity(shown);
  for (const [key, group] of groupByIdentity(fetched)) {
    const candidates = shownGroups.get(key) ?? [];
    // If none has come or gone, as among the cells of a row, the position decides.
    for (const isLike of candidates.length === group.length ? [() => true] : LIKENESSES) {
      for (const element of group.filter((one) => !partners.has(one))) {
        const index = candidates.findIndex((candidate) => isLike(candidate, element));
        if (index >= 0) partners.set(element, candidates.splice(index, 1)[0]);
      }
    }
  }
  return partners;
}

function groupByIdentity(elements) {
  const groups = new Map();
  for (const element of elements) {
    const key = identity(element);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(element);
  }
  return groups;
}
