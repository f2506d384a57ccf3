// The flags of `agent daemon` and their defaults. This file has only what the CLI needs to know
// about the flags; config.ts parses and validates them.

import { logLevels } from './log.ts'

export const defaultStateDirectory = '/var/lib/skep'
export const defaultSocket = '/run/skep/agent.sock'
export const defaultEngine = 'unix:///var/run/docker.sock'

interface FlagRow {
  readonly value: string
  readonly help: string
}

/** The value syntax and the help text of each flag, as shown by `agent daemon --help`. */
export const daemonFlags = {
  'state-dir': {
    value: 'path',
    help: `Directory in which the agent stores its state (default "${defaultStateDirectory}")`,
  },
  socket: {
    value: 'path',
    help: `Socket on which the agent serves the API (default "${defaultSocket}")`,
  },
  'docker-host': { value: 'url', help: `Socket of the Docker engine (default "${defaultEngine}")` },
  'listen-addr': {
    value: 'ip:port',
    help: 'Address to listen on for other nodes (default "0.0.0.0:2377")',
  },
  'advertise-addr': {
    value: 'ip[:port]|interface',
    help: 'Address that other nodes use to reach this one',
  },
  'ingress-mark': {
    value: 'bit',
    help: 'Firewall mark bit for responses to clients of published ports (default 0x2000)',
  },
  runtime: {
    value: 'docker|embedded',
    help: 'Container runtime, docker or embedded (default: docker if its socket responds, otherwise embedded)',
  },
  'insecure-registry': {
    value: 'host[:port]|subnet,...',
    help: 'Registries (HOST:PORT) or subnets that may be used without TLS, on nodes without Docker',
  },
  'registry-mirror': {
    value: 'url,...',
    help: 'Registry mirrors to try before Docker Hub, on nodes without Docker',
  },
  'engine-label': {
    value: 'key=value,...',
    help: 'Labels for constraints on engine.labels, on nodes without Docker',
  },
  'node-generic-resource': {
    value: 'name=value,...',
    help: 'Resources that services may reserve (ssd=3,gpu=GPU-a), on nodes without Docker',
  },
  'metrics-addr': {
    value: 'ip:port|unix://path',
    help: 'Address to serve /metrics on, for Prometheus: IP:PORT or unix://PATH',
  },
  'log-level': { value: 'level', help: `One of ${logLevels.join(', ')} (default "info")` },
  'log-format': { value: 'text|json', help: 'Format of log lines (default "text")' },
} as const satisfies Record<string, FlagRow>

export type DaemonFlag = keyof typeof daemonFlags

/** Reports whether a flag takes a list. Such a flag may be repeated, as with dockerd. */
export function isListFlag(name: DaemonFlag): boolean {
  return daemonFlags[name].value.endsWith(',...')
}
