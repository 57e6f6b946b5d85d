// Ranks search results.  Sphinx scores a page by its best word alone, so "run in CI" would tie
// all pages with "run" in a heading.  Here each word of the query in the page's title adds to that.
var Scorer = {
  score: ([, title, , , score]) => {
    const stemmer = new Stemmer();
    const stems = (text) =>
      splitQuery(text.toLowerCase())
        .filter((word) => !stopwords.has(word))
        .map((word) => stemmer.stemWord(word));
    const query = stems(new URLSearchParams(location.search).get("q") ?? "");
    const isPythonName = /^pyboinc\w*\./.test(title);
    const inTitle = isPythonName ? [] : stems(title);
    return score + 10 * query.filter((word) => inTitle.includes(word)).length;
  },
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: {},
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};
