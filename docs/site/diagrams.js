// Draws the `mermaid` code blocks of a page. Mermaid is large, so only a page with a diagram loads it.
(() => {
  const DARK_THEMES = ["ayu", "coal", "navy"];
  const diagrams = [...document.querySelectorAll("code.language-mermaid")].map(replaceWithFigure);
  if (diagrams.length === 0) return;

  function replaceWithFigure(code) {
    const figure = document.createElement("figure");
    figure.className = "diagram";
    code.closest("pre").replaceWith(figure);
    return { figure, source: code.textContent };
  }

  let drawn = 0;
  async function draw() {
    const isDark = DARK_THEMES.some((theme) => document.documentElement.classList.contains(theme));
    const sequence = { mirrorActors: false, diagramMarginX: 8, width: 120 };
    mermaid.initialize({ startOnLoad: false, theme: isDark ? "dark" : "neutral", sequence });
    for (const { figure, source } of diagrams) {
      try {
        figure.innerHTML = (await mermaid.render(`diagram-${drawn++}`, source)).svg;
        // On a narrow screen, a wide diagram scrolls instead of shrinking until it is unreadable.
        const picture = figure.firstElementChild;
        picture.style.minWidth = `${0.6 * picture.viewBox.baseVal.width}px`;
      } catch (error) {
        const message = document.createElement("pre");
        message.textContent = error.message;
        figure.replaceChildren(message);
      }
    }
  }

  const script = document.createElement("script");
  script.src = `${path_to_root}mermaid.min.js`;
  script.onload = () => {
    draw();
    document.getElementById("mdbook-theme-list").addEventListener("click", draw);
  };
  document.head.append(script);
})();
