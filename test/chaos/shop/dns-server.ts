// Runs dnsmasq on a node, as the DNS server of the shop's network. Like Debian's default configuration,
// it binds port 53 of the wildcard address, which fails if any address of the machine has that port.

import { setTimeout as sleep } from 'node:timers/promises'
import type { Machine } from '../machine.ts'

const record = { name: 'printer.shop.test', address: '192.0.2.7' }
/** An update of the package stops the server for this long, which gives Skep time to take the port. */
const downMs = 5_000

const startScript = `dnsmasq --conf-file=/dev/null --no-resolv --no-hosts --user=root \
  --pid-file=/run/dnsmasq.pid --host-record=${record.name},${record.address}`

const stopScript = `pid=$(cat /run/dnsmasq.pid)
kill "$pid"
while grep -qs dnsmasq "/proc/$pid/cmdline"; do sleep 0.1; done`

/** Lets the machine start the server at boot, before its agent. */
export function addDnsServer(machine: Machine): void {
  machine.bootHook += `\n${startScript}`
}

/** Requires that the server answers other machines, both before and after a restart. */
export async function requireDnsServer(machine: Machine): Promise<void> {
  await requireAnswer(machine)
  await machine.shell(stopScript)
  await sleep(downMs)
  await machine.shell(startScript)
  await requireAnswer(machine)
}

async function requireAnswer({ host, name, address }: Machine): Promise<void> {
  const query = ['busybox', 'nslookup', '-type=a', record.name, address]
  const { stdout, stderr } = await host.lab.runOnSwitch(query)
  if (!stdout.includes(record.address))
    throw new Error(`dnsmasq on ${name} did not resolve ${record.name}: ${stdout}${stderr}`)
}
