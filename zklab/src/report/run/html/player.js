"use strict";
// Draws the frames of an election. All facts and sentences come from `analysis::playback`.
(() => {
  const CARD = { width: 156, height: 112 };
  // Below this width in pixels, the ring is tall instead of wide.
  const NARROW = 560;
  // Time in which a message moves along its arrow at normal speed.
  const TRAVEL_MS = 900;

  const add = (parent, tag, attributes = {}, text = "") => {
    const element = document.createElementNS(parent.namespaceURI, tag);
    for (const [name, value] of Object.entries(attributes)) {
      element.setAttribute(name, typeof value === "number" ? +value.toFixed(1) : value);
    }
    element.textContent = text;
    return parent.appendChild(element);
  };
  const between = (a, b, share) => ({ x: a.x + (b.x - a.x) * share, y: a.y + (b.y - a.y) * share });
  const line = (parent, a, b, more) => {
    const points = [a.edge, a, b, b.edge].filter(Boolean).map((at) => `${Math.round(at.x)},${Math.round(at.y)}`);
    add(parent, "polyline", { points: points.join(" "), ...more });
  };
  const translate = (at) => `translate(${at.x.toFixed(1)} ${at.y.toFixed(1)})`;
  const overlap = (a, b) =>
    Math.max(0, (a.width + b.width) / 2 - Math.abs(a.x - b.x)) * Math.max(0, (a.height + b.height) / 2 - Math.abs(a.y - b.y));

  // Places the servers clockwise from the top, in rows that leave space for arrows between them.
  function layOut(ids, isNarrow) {
    const count = ids.length;
    const rows = Math.floor(count / 2);
    const width = isNarrow ? 430 : count > 5 ? 900 : 760;
    const height = Math.max(rows * (isNarrow || count <= 5 ? 166 : 146), count > 1 ? 250 : 0) + CARD.height + 8;

    const places = new Map(ids.map((id, index) => {
      const sine = Math.sin(2 * Math.PI * index / count);
      const row = Math.min(index, count - index);
      const side = isNarrow ? Math.sign(Math.round(sine * 100)) : sine;
      const depth = (row) => isNarrow ? row : row / rows + 1 - Math.cos(2 * Math.PI * row / count);
      const y = CARD.height / 2 + 4 + (rows && depth(row) / depth(rows)) * (height - CARD.height - 8);
      return [id, { x: width / 2 + side * (width - CARD.width - 8) / 2, y, ...CARD }];
    }));
    return { width, height, places };
  }

  // Returns the ends of a link outside both cards. A link that would cross a third card bends at the cards' inner sides.
  function linkEnds(layout, from, to, shift) {
    const [a, b] = [from, to].map((id) => layout.places.get(id));
    const dx = b.x - a.x;
    const dy = b.y - a.y;
    const length = Math.hypot(dx, dy);
    const share = Math.min((CARD.width / 2 + 5) / Math.abs(dx), (CARD.height / 2 + 5) / Math.abs(dy));

    const samples = Array.from({ length: 20 }, (_, index) => ({ ...between(a, b, index / 20), width: 8, height: 8 }));
    const isBlocked = [...layout.places.values()].some((card) => card !== a && card !== b && samples.some((at) => overlap(at, card)));

    const inner = (card, other) => {
      const side = Math.sign(Math.round(layout.width / 2 - card.x));
      if (!side) return { x: card.x, y: card.y + Math.sign(other.y - card.y) * (CARD.height / 2 + 5) };
      const edge = { x: card.x + side * (CARD.width / 2 + 4), y: card.y + Math.sign(other.y - card.y) * 14 };
      return { x: edge.x + side * 22, y: edge.y + Math.sign(other.y - card.y) * 20, edge };
    };

    const ends = isBlocked ? [inner(a, b), inner(b, a)] : [between(a, b, share), between(b, a, share)];
    return ends.map((at) => ({ ...at, x: at.x - dy / length * shift, y: at.y + dx / length * shift }));
  }

  function drawServer(stage, server, at, zxids, classes) {
    const { width, height } = CARD;
    const card = add(stage, "g", { class: `server ${server.state} ${server.is_established ? "established " : ""}${classes}`, transform: translate({ x: at.x - width / 2, y: at.y - height / 2 }) });
    add(card, "rect", { class: "box", width, height, rx: 9 });
    add(card, "path", { class: "cap", d: `M0 26V9a9 9 0 0 1 9-9H${width - 9}a9 9 0 0 1 9 9V26Z` });
    add(card, "rect", { class: "edge", width, height, rx: 9 });

    add(card, "text", { class: "sid", x: 10, y: 19 }, server.id);
    add(card, "text", { class: "state", x: width - 10, y: 17.5 }, (server.is_established ? "★ " : "") + server.state);
    add(card, "text", { class: "activity", x: 10, y: 44 }, server.activity);
    add(card, "text", { x: 10, y: 60 }, `epoch ${server.epoch ?? "?"}`);

    const isOpen = server.log.some(([kind]) => kind === "unknown");
    add(card, "text", { x: 10, y: 75 }, `zxid ${isOpen ? "≥ " : ""}${server.zxid ?? "?"}`);

    if (!server.log.length) add(card, "rect", { class: "unknown", x: 10, y: 82, width: width - 20, height: 10, rx: 2 });
    let x = 10;
    for (const [kind, zxid] of server.log) {
      const end = 10 + (zxid === "0x0" ? 3 : (width - 20) * (zxids.indexOf(zxid) + 2) / (zxids.length + 1));
      if (end <= x) continue;
      add(card, "rect", { class: kind, x, y: 82, width: end - x - 1, height: 10, rx: 2 });
      if (kind === "discarded") add(card, "path", { class: kind, d: `M${x} 82L${end - 1} 92M${x} 92L${end - 1} 82` });
      x = end;
    }

    if (server.sync) add(card, "text", { class: "sync", x: 10, y: 105.5 }, server.sync);
  }

  function drawLinks(stage, layout, cuts) {
    const ids = [...layout.places.keys()];
    const isCut = (a, b) => cuts.some(([from, to]) => from === a && to === b);
    for (const [index, a] of ids.entries()) {
      for (const b of ids.slice(index + 1)) {
        const ends = linkEnds(layout, a, b, 0);
        const forth = isCut(a, b);
        const back = isCut(b, a);
        if (!forth && !back) {
          line(stage, ...ends, { class: "link" });
          continue;
        }

        const cut = add(stage, "g", { class: "cut" });
        const middle = between(...ends, 0.5);
        line(cut, ...ends);
        add(cut, "text", { x: middle.x, y: middle.y + 5 }, forth && back ? "✕" : forth ? `✕ ${a}→${b}` : `✕ ${b}→${a}`);
      }
    }
  }

  // Draws one arrow for each directed link. Only the messages that the sentence is about get a label.
  function drawMessages(stage, layout, messages) {
    const links = new Map();
    const taken = [...layout.places.values()];
    const arrows = add(stage, "g");
    for (const message of [...messages].sort((a, b) => !!a.is_main - !!b.is_main)) {
      const key = [message.from, message.to, message.fate, message.is_earlier].join();
      links.set(key, [...links.get(key) ?? [], message]);
    }

    for (const all of links.values()) {
      const { from, to, fate, is_earlier } = all[0];
      const labels = all.filter((message) => message.is_main).map((message) => message.label);
      if (fate) labels.push(`✕ ${fate}`);
      if (is_earlier) labels.push("(past step)");

      const [a, receiver] = linkEnds(layout, from, to, 6);
      const b = fate ? between(a, receiver, 0.6) : receiver;
      const kind = `wire${labels.length ? " main" : ""}${fate ? " lost" : ""}${is_earlier ? " earlier" : ""}`;
      const arrow = add(arrows, "g", { class: kind });
      line(arrow, a, b);
      const [tail, tip] = b.edge ? [b, b.edge] : [a, b];
      const angle = Math.round(Math.atan2(tip.y - tail.y, tip.x - tail.x) * 180 / Math.PI);
      if (!fate) add(arrow, "path", { d: labels.length ? "M2 0l-12-5v10Z" : "M1 0l-8-3v6Z", transform: `${translate(tip)} rotate(${angle})` });

      const size = { width: Math.max(0, ...labels.map((label) => label.length * (/[a-z]/.test(label) ? 6.8 : 8.4))) + 12, height: labels.length * 13 + 6 };
      const spots = [0.75, 0.65, 0.55, 0.45, 0.35, 0.25].map((share) => ({ ...between(a, b, fate ? 1 : share), ...size }));
      // A label that would hide a short arrow goes beside it.
      const middle = between(a, b, 0.5);
      if (labels.length) spots.push(...[-1, 1].map((side) => ({ x: middle.x + side * (size.width / 2 + 16), y: middle.y, ...size })));
      const cost = (spot) => [...taken, { ...b, width: 24, height: 24 }].reduce((sum, other) => sum + overlap(spot, other), 0);
      const at = spots.reduce((best, spot) => cost(spot) < cost(best) ? spot : best);

      const holder = add(labels.length ? stage : arrows, "g", { class: kind, transform: translate(at) });
      const packet = add(holder, "g", { class: "packet", style: `--sender:translate(${Math.round(a.x - at.x)}px,${Math.round(a.y - at.y)}px)` });
      add(packet, "title", {}, `${from} → ${to}: ${all.map((message) => message.label).join(", ")}`);
      if (!labels.length) {
        add(packet, "circle", { r: 3.5 });
        continue;
      }

      taken.push(at);
      add(packet, "rect", { x: -size.width / 2, y: -size.height / 2, ...size, rx: 9 });
      labels.forEach((label, row) => add(packet, "text", { y: 13.5 + row * 13 - size.height / 2 }, label));
    }
  }

  function drawStage(stage, { frames, zxids }, index, isMoving, speed = 1) {
    // A frame lists only the servers that have changed.
    const serversAt = (last) => {
      const changed = frames.slice(0, last + 1).flatMap((frame) => frame.servers);
      return new Map(changed.map((server) => [server.id, server]));
    };
    const frame = frames[index];
    const servers = serversAt(index);
    const before = serversAt(index - 1);
    const layout = layOut([...servers.keys()], stage.parentNode.clientWidth < NARROW);
    const travel = TRAVEL_MS / speed;

    stage.replaceChildren();
    stage.setAttribute("viewBox", `0 0 ${layout.width} ${layout.height}`);
    stage.setAttribute("aria-label", [...servers.values()].map((server) => `${server.id} ${server.state}, ${server.activity}`).join("; "));
    stage.style.cssText = `max-height:${layout.height}px;--travel:${travel}ms;--arrival:${frame.messages.some((message) => !message.is_earlier) ? travel : 0}ms`;
    stage.classList.toggle("moving", isMoving);

    drawLinks(stage, layout, frame.cuts);
    for (const [id, server] of servers) {
      const at = layout.places.get(id);
      const old = before.get(id);
      const classes = frame.actors.includes(id) ? ["actor"] : [];
      // The previous card stays below the new one until the messages have arrived.
      if (isMoving && old !== server) {
        drawServer(stage, old, at, zxids, "previous");
        classes.push("changed", old.sync === server.sync ? "" : "synced");
      }
      drawServer(stage, server, at, zxids, classes.join(" "));
    }
    drawMessages(stage, layout, frame.messages);
  }

  function drawPanel(panel, frame, gap) {
    const [remarks, tally, meanwhile] = panel.children;
    remarks.replaceChildren();
    for (const text of [frame.details ?? [], gap ?? []].flat()) add(remarks, "li", {}, text);

    tally.replaceChildren();
    for (const [label, voters] of frame.tally) {
      const isReached = voters.length >= frame.quorum;
      const row = add(tally, "div", { class: isReached ? "reached" : "" });
      add(row, "b", {}, label);
      for (let seat = 0; seat < Math.max(voters.length, frame.quorum); seat++) add(row, "i", {}, voters[seat]);
      add(row, "span", {}, isReached ? "✓ quorum" : `needs ${frame.quorum - voters.length} more`);
    }

    const others = new Map();
    for (const { label, from, to } of frame.messages.filter((message) => !message.is_main)) {
      others.set(label, [...others.get(label) ?? [], `${from}→${to}`]);
    }
    const list = [...others].map(([label, links]) => `“${label}” ${links.join(", ")}`).join("; ");
    meanwhile.hidden = !list;
    meanwhile.lastChild.textContent = list;
  }

  function createPlayer(data) {
    const playback = JSON.parse(data.textContent);
    const last = playback.frames.length - 1;
    const player = document.getElementById("player").content.firstElementChild.cloneNode(true);
    data.before(player);

    const part = (selector) => player.querySelector(selector);
    const slider = part("input");
    let index = 0;
    let timer = null;

    const show = (wanted, isPlaying = false) => {
      const isMoving = wanted === index + 1 && wanted <= last;
      index = Math.max(0, Math.min(last, wanted));

      clearTimeout(timer);
      const frame = playback.frames[index];
      const speed = +part(".speed").value;
      timer = isPlaying && index < last ? setTimeout(() => show(index + 1, true), frame.show_ms / speed) : null;

      part(".play").textContent = timer ? "Pause" : index === last ? "Replay" : "Play";
      part(".position").textContent = `step ${index + 1} of ${last + 1}`;
      part(".clock b").textContent = frame.clock;
      part(".clock").title = `Since the first step; ${(frame.t_us / 1e6).toFixed(6)} s since the lab started`;
      part(".sentence").textContent = frame.text;
      slider.value = index;
      slider.setAttribute("aria-valuetext", `step ${index + 1}, ${frame.clock}`);
      for (const phase of part(".phases").children) phase.ariaCurrent = phase.dataset.phase === frame.phase ? "step" : null;

      drawStage(part(".stage"), playback, index, isMoving, speed);
      drawPanel(part(".panel"), frame, playback.gap);
    };

    const toggle = () => timer ? show(index) : show(index === last ? 0 : index + 1, true);
    const keys = {
      " ": toggle,
      ArrowLeft: () => show(index - 1),
      ArrowRight: () => show(index + 1),
      Home: () => show(0),
      End: () => show(last),
    };

    slider.max = last;
    slider.oninput = () => show(+slider.value);
    part(".speed").onchange = () => show(index, !!timer);
    part(".play").onclick = toggle;
    part(".back").onclick = keys.ArrowLeft;
    part(".next").onclick = keys.ArrowRight;
    player.onkeydown = (event) => {
      const isForControl = event.key === " " && event.target.matches("button, summary, select");
      if (!keys[event.key] || isForControl || event.altKey || event.ctrlKey || event.metaKey) return;
      event.preventDefault();
      keys[event.key]();
    };

    addEventListener("resize", () => drawStage(part(".stage"), playback, index, false));
    data.parentNode.addEventListener("toggle", () => show(index));
    show(0);
  }

  for (const data of document.querySelectorAll("script.frames")) {
    if (data.parentNode.open) createPlayer(data);
    else data.parentNode.addEventListener("toggle", () => createPlayer(data), { once: true });
  }

  const first = document.querySelector("details[data-jump]");
  if (first && !location.hash) {
    addEventListener("DOMContentLoaded", () => {
      first.scrollIntoView();
      first.querySelector(".player").focus({ preventScroll: true });
    });
  }
})();
