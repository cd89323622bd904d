// Optional features that the node lacks. The console explains them instead of offering an action that would fail.

/** Return a sentence that says how to install the extra that `feature` needs, or null if the node has it. */
export function describeMissingExtra(cluster, extra, feature) {
  const advice = cluster.missing_extras?.[extra];
  return advice ? `${feature} needs ${advice}, and a restart of the node.` : null;
}
