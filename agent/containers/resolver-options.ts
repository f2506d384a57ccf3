// Chooses the options of a container's resolv.conf, according to Docker's rules.

export interface ResolverSetting {
  /** The options of the container's configuration. They replace all options of the host. */
  readonly given: readonly string[]
  /** The text of the host's resolv.conf. */
  readonly hostText: string
  /** Which DNS servers the container uses: the host's own, the agent's, or any others. */
  readonly servers: 'host' | 'agent' | 'other'
}

export function resolverOptions({ given, hostText, servers }: ResolverSetting): readonly string[] {
  const ofHost = hostText
    .split('\n')
    .map((line) => line.trim().split(/\s+/))
    .flatMap(([word, ...values]) => (word === 'options' ? values : []))
    // The host trusts its own servers to validate DNSSEC, which says nothing about other servers.
    .filter((option) => option !== 'trust-ad' || servers === 'host')
  const options = given.length > 0 ? given : ofHost
  // With ndots:0, a service name is looked up before any search domain is appended to it. The option
  // must not occur twice, because musl uses the first value and glibc uses the last.
  const needsDots = servers === 'agent' && !options.some((option) => option.startsWith('ndots:'))
  return needsDots ? [...options, 'ndots:0'] : options
}
