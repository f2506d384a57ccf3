// Removes the output that only the agent's CLI prints, so that tests can compare it with the docker
// CLI.

/** Removes a service's ingress statistics and a node's agent version from the text. */
export function withoutAgentOnlyOutput(text: string): string {
  return text
    .replace(/\nIngress:(?:\n .*)+/, '')
    .replace(/\nAgent Version:.*/, '')
    .replaceAll(/,\n {8}"(?:Ingress|Agent)": \{[\s\S]*?\n {8}\}/g, '')
}
