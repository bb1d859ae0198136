// Ranks the sections of the manual for a question. It runs as the theme's search worker; search.py adds VOCABULARY.
//
//   question --> words without fillers --> each with its synonyms, completions or corrections --> BM25 --> pages
//
// A page counts by its best section and by its whole text. No word is required, but rare words count most.

const WEIGHT = { title: 3, asked: 3, text: 1, page: 0.6, synonym: 0.55, guess: 0.7, pair: 0.5, name: 3, again: 0.5 };
const SATURATION = 1.5;
const MOST_RESULTS = 20;
const MOST_OF_PAGE = 3;
const FILLERS = new Set(VOCABULARY.fillers.split(/\s+/));

const stems = new Map(Object.entries(VOCABULARY.same));

function stem(word) {
  if (!stems.has(word)) stems.set(word, withoutEnding(word));
  return stems.get(word);
}

function withoutEnding(word) {
  if (word.length < 4 || /[_\d]/.test(word)) return word;
  return word
    .replace(/(?<=..)(ies|ied)$/, "y")
    .replace(/(?<![su])s$/, "")
    .replace(/(?<=.{4})(ly|ment|(?<=t)ion)$|(?<=[aeiouy].*)(ing|(?<!e)ed)$/, "")
    .replace(/(?<=...)e$/, "")
    .replace(/(?<=..)([^s])\1$/, "$1");
}

const plain = (html) => html.replace(/<[^>]*>|&#?\w+;/g, (markup) => " ".repeat(markup.length));
const written = (text) => text.toLowerCase().replace(/n['’]t\b/g, " not").match(/[\p{L}\d]+(?:_+[\p{L}\d]+)*/gu) ?? [];

// A name such as max_attempts counts as a whole, and by its parts.
function words(text) {
  const all = written(text).flatMap((word) => (word.includes("_") ? [word, ...word.split(/_+/)] : word));
  return all.filter((word) => word.length > 1 && !FILLERS.has(word)).map(stem);
}

const pairs = (list) => list.slice(1).map((word, at) => `${list[at]} ${word}`);

// Documents in which terms are counted. Only their text makes them long, so a title counts alike in all.
class Collection {
  postings = new Map();
  lengths = new Map();
  total = 0;

  add(id, field, list) {
    const length = field === "text" ? list.length : 0;
    this.lengths.set(id, (this.lengths.get(id) ?? 0) + length);
    this.total += length;
    for (const term of [...list, ...pairs(list)]) {
      if (!this.postings.has(term)) this.postings.set(term, new Map());
      const found = this.postings.get(term);
      if (!found.has(id)) found.set(id, { title: 0, asked: 0, text: 0 });
      found.get(id)[field] += 1;
    }
  }

  rarity(term) {
    const count = this.postings.get(term)?.size ?? 0;
    return Math.log(1 + (this.lengths.size - count + 0.5) / (count + 0.5));
  }

  // Each wish counts once, by the best of its terms. A rare synonym is worth no more than the word that was asked for.
  scores(wishes) {
    const sums = new Map();
    for (const { word, terms } of wishes) {
      const best = new Map();
      for (const [term, weight] of terms) {
        const worth = weight * Math.min(this.rarity(term), this.rarity(word));
        for (const [id, { title, asked, text }] of this.postings.get(term) ?? []) {
          const length = 0.4 + (0.6 * this.lengths.get(id) * this.lengths.size) / this.total;
          const count = (title && WEIGHT.title) + (asked && WEIGHT.asked) + (WEIGHT.text * text) / length;
          best.set(id, Math.max(best.get(id) ?? 0, (worth * count) / (count + SATURATION)));
        }
      }
      for (const [id, score] of best) sums.set(id, (sums.get(id) ?? 0) + score);
    }
    return sums;
  }
}

// Whether one letter is missing, added, wrong, or swapped with the next.
function isTypo(a, b) {
  let at = 0;
  while (at < a.length && a[at] === b[at]) at++;
  const agree = (inA, inB) => a.slice(at + inA) === b.slice(at + inB);
  return agree(1, 0) || agree(0, 1) || agree(1, 1) || (a[at] === b[at + 1] && a[at + 1] === b[at] && agree(2, 2));
}

class Search {
  sections = new Collection();
  pages = new Collection();
  synonyms = VOCABULARY.synonyms.map((group) => group.split(",").map((one) => words(one).join(" ")));

  constructor(items) {
    this.items = items.map((item) => {
      const location = item.location.replace(/^[^#]*\//, ""); // the dialog passes absolute URLs, and the site is flat
      return { ...item, location, page: location.replace(/\.html.*|#.*/, "") || "index" };
    });
    this.items.forEach(({ location, page, title, text }, id) => {
      const place = this.items[id - 1]?.page === page ? location.replace(".html", "") : page;
      const asked = (VOCABULARY.asked[place] ?? "").split(",").map((phrase) => ["asked", phrase]);
      for (const [field, html] of [["title", title], ["text", text], ...asked]) {
        const list = words(plain(html));
        this.sections.add(id, field, list);
        this.pages.add(page, field === "title" && place !== page ? "text" : field, list);
      }
    });
    this.known = [...this.sections.postings.keys()].filter((term) => !term.includes(" "));
  }

  wishes(question) {
    const list = words(question);
    return [...new Set([...list, ...pairs(list)])].map((word) => {
      const isPair = word.includes(" ");
      const alike = this.synonyms.filter((group) => group.includes(word)).flat();
      const terms = new Map(alike.map((term) => [term, WEIGHT.synonym]));
      if (!isPair && !alike.length && !this.sections.postings.has(word)) {
        const fits = (term) => term.startsWith(word) || (word.length > 4 && isTypo(word, term));
        for (const term of this.known.filter(fits)) terms.set(term, WEIGHT.guess);
      }
      return { word, terms: terms.set(word, isPair ? WEIGHT.pair : word.includes("_") ? WEIGHT.name : 1) };
    });
  }

  find(question) {
    const wishes = this.wishes(question);
    const ofPages = this.pages.scores(wishes);
    const isName = /^\S*\w[_.]\w\S*$|^--\S+$/.test(question.trim()); // then the reference is as good as a guide
    const best = (a, b) => b.score - a.score;
    const found = [...this.sections.scores(wishes)].map(([id, score]) => {
      const { page } = this.items[id];
      const rank = isName && VOCABULARY.reference.includes(page) ? 1 : (VOCABULARY.ranks[page] ?? 1);
      return { id, page, score: rank * (score + WEIGHT.page * ofPages.get(page)) };
    });
    const counts = new Map();
    for (const one of found.sort(best)) {
      one.before = counts.get(one.page) ?? 0;
      one.score *= WEIGHT.again ** one.before;
      counts.set(one.page, one.before + 1);
    }
    const terms = new Set(wishes.flatMap((wish) => [...wish.terms.keys()]));
    const shown = found.filter((one) => one.before < MOST_OF_PAGE).sort(best).slice(0, MOST_RESULTS);
    return shown.map(({ id }) => ({ id, matches: ["title", "text"].map((field) => this.match(id, field, terms)) }));
  }

  // The places that the theme highlights.
  match(id, field, terms) {
    const ranges = [...plain(this.items[id][field]).matchAll(/\w+/g)]
      .filter(([word]) => terms.has(stem(word.toLowerCase())))
      .map(({ 0: word, index }) => ({ start: index, end: index + word.length, value: word.length }));
    return { field, value: { highlight: { ranges } } };
  }
}

// The messages of the theme. tests/manual/test_site.py tries them in a browser.
const [SET_UP, READY, QUERY, RESULT] = [0, 1, 2, 3];
let search;
self.onmessage = ({ data: { type, data } }) => {
  if (type === SET_UP) {
    search = new Search(data.items);
    self.postMessage({ type: READY });
  } else if (type === QUERY) {
    const items = search.find(typeof data.input === "string" ? data.input : "");
    self.postMessage({ type: RESULT, data: { items, pagination: { total: items.length } } });
  }
};
