// Ranks search results. Sphinx gives a word in any heading the same score, so a page about a subject would tie with
// every page that has a section on it. Here a match in the page's title ranks first, then one in a heading, then one
// in the text.
var Scorer = {
  // Sphinx's default weights, which a custom scorer must define.
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: {},
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  score([page, title, anchor, , score]) {
    const stemmer = new Stemmer();
    const toStems = (text) => splitQuery(text.toLowerCase()).map((word) => stemmer.stemWord(word));
    const query = toStems(new URLSearchParams(location.search).get("q") ?? "");
    const words = toStems(title);
    // Prefixes match because related words can have different stems, such as "rebalance" and "rebalancing".
    const isInTitle = !anchor && query.every((stem) => words.some((word) => word.startsWith(stem)));
    // Among the titles that match, the shortest is the most specific.
    const total = isInTitle ? score + 20 + query.length / words.length : score;
    // Of equal matches, a guide ranks above a reference page, and that above a benchmark. Contributor pages are last.
    if (/^(ARCHITECTURE|CHANGELOG|CONTRIBUTING|cep\/|gateway\/|docs\/decisions\/\d)/.test(page)) return total * 0.4;
    if (page.startsWith("docs/performance")) return total * 0.9;
    return page.startsWith("docs/reference/") ? total * 0.95 : total;
  },
};
