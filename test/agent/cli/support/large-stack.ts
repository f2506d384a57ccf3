// Generates a Compose project whose size is proportional to a number.

const range = (count: number): readonly number[] => Array.from({ length: count }, (_, at) => at)

/**
 * Returns the files of a project in /app. It has a chain of `count` services, each with its own
 * network, volume, secret, config, port and host name, and one service that uses many of them.
 */
export function largeStack(count: number): Readonly<Record<string, string>> {
  const named = (prefix: string, value: (at: number) => unknown) =>
    Object.fromEntries(range(count).map((at) => [`${prefix}${at}`, value(at)]))
  const service = (at: number) => ({
    extends: at % 2 === 0 ? 'base' : { file: 'common.yml', service: `s${at}` },
    container_name: `name${at}`,
    depends_on: at === 0 ? [] : [`s${at - 1}`],
    read_only: false,
    env_file: 'app.env',
    environment: { A: '$TAG' },
    labels: { 'skep.update': 'tag' },
    networks: [`n${at}`],
    volumes: [`v${at}:/data`, `/srv/${at}:/host`],
    secrets: [`k${at}`],
    configs: [`c${at}`],
    ports: [`${10_000 + at}:80`],
    deploy: {
      labels: { 'skep.host': `s${at}.example.com:80`, 'skep.host.https': `secret:k${at}` },
    },
  })
  const wide = {
    image: 'app',
    depends_on: range(Math.min(count, 10)).map((at) => `s${at}`),
    labels: named('label', String),
    environment: named('V', String),
    networks: range(count).map((at) => `n${at}`),
    volumes: range(count).map((at) => `v${at}:/data/${at}`),
    secrets: range(count).map((at) => `k${at}`),
    ports: range(count).map((at) => `${20_000 + at}:80`),
  }
  const base = {
    services: { base: { image: 'app:$TAG' }, ...named('s', service), wide },
    networks: named('n', () => ({})),
    volumes: named('v', () => ({})),
    secrets: named('k', () => ({ environment: 'TAG' })),
    configs: named('c', () => ({ content: 'text' })),
  }
  const resets = range(count).map((at) => `  s${at}: {read_only: !reset null}\n`)
  const networks = range(count).map((at) => `  n${at}: {internal: !reset null}\n`)
  return {
    '/app/a.yml': JSON.stringify(base),
    '/app/b.yml': `services:\n${resets.join('')}networks:\n${networks.join('')}`,
    '/app/common.yml': JSON.stringify({ services: named('s', () => ({ image: 'app' })) }),
    '/app/app.env': 'B=1\n',
    '/app/.env': 'TAG=1\n',
  }
}
