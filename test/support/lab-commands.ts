// Runs the short commands that set up a lab's networks. Each function throws if its command fails.

import { spawnSync } from 'node:child_process'

/** One end of a virtual cable. */
export interface End {
  readonly namespace: string
  readonly device: string
}

export function addCable(one: End, other: End): void {
  ip(
    ...['link', 'add', one.device, 'netns', one.namespace, 'type', 'veth'],
    ...['peer', 'name', other.device, 'netns', other.namespace],
  )
}

/** Brings a device up with an address in a /24, and sets the default route if there is a gateway. */
export function configure({ namespace, device }: End, address: string, gateway?: string): void {
  ip('-n', namespace, 'addr', 'add', `${address}/24`, 'dev', device)
  ip('-n', namespace, 'link', 'set', device, 'up')
  if (gateway !== undefined) ip('-n', namespace, 'route', 'replace', 'default', 'via', gateway)
}

export function ip(...args: readonly string[]): void {
  must('ip', args)
}

/** Runs a command in a network namespace. */
export function runIn(namespace: string, ...command: readonly string[]): void {
  must('nsenter', [`--net=/run/netns/${namespace}`, '--', ...command])
}

export function iptables(namespace: string, ...words: readonly string[]): void {
  runIn(namespace, 'iptables', '--wait', ...words)
}

function must(command: string, args: readonly string[]): void {
  const result = spawnSync(command, args, { encoding: 'utf8' })
  if (result.status === 0) return
  const why = result.error?.message ?? result.stderr.trim()
  throw new Error(`${command} ${args.join(' ')}: ${why}`)
}
