// Removes the output that only the agent's CLI prints, so that tests can compare it with the docker
// CLI.

/** Removes a service's ingress statistics and a node's agent version and machine from the text. */
export function withoutAgentOnlyOutput(text: string): string {
  return text
    .replace(/\nIngress:(?:\n .*)+/, '')
    .replace(/\nAgent Version:.*/, '')
    .replace(/\n (?:Public Address|Hardware ID):.*/g, '')
    .replaceAll(/,\n {8}"(?:Ingress|Agent|Machine)": \{[\s\S]*?\n {8}\}/g, '')
}
