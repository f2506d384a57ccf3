// The service names that lists and metrics show for the routes that the agents serve themselves. No real
// service can have such a name. This file also runs in browsers, so it imports nothing.

export const webUiName = '(web UI)'
export const nodeDomainName = '(nodes)'

export function isAgentRoute(serviceName: string | undefined): boolean {
  return serviceName === webUiName || serviceName === nodeDomainName
}
