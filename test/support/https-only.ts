// Puts lab hosts into a network that allows only HTTPS: directly, or through a real Squid on the switch.

import { appendFileSync, chmodSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { installMissing, proxyNeeds } from '../../scripts/lab/packages.ts'
import type { Daemon } from './daemon.ts'
import type { Host, Lab } from './lab.ts'
import { waitFor } from './wait.ts'

export const nodeDomain = 'fleet.example.test'
const switchAddress = '10.99.0.1'
export const proxyPorts = { plain: 3128, inspecting: 3129 }
/** The password has characters that a URL must escape. */
export const proxyPassword = 'p@ss:w/rd'

export function proxyUrl(port: number, password = proxyPassword): string {
  return `http://shop:${encodeURIComponent(password)}@${switchAddress}:${port}`
}

/** Starts a Squid that requires a password. It resolves `nodeDomain` to the first host. */
export async function startSquid(lab: Lab): Promise<Daemon> {
  await installMissing(() => undefined, proxyNeeds)
  const directory = join(lab.directory, 'squid')
  mkdirSync(directory)
  chmodSync(directory, 0o777)
  writeFileSync(join(directory, 'hosts'), `${lab.host(0).address} ${nodeDomain}\n`)
  writeFileSync(
    join(directory, 'squid.conf'),
    `http_port ${switchAddress}:${proxyPorts.plain}
http_port ${switchAddress}:${proxyPorts.inspecting} ssl-bump tls-cert=${directory}/ca.pem
sslcrtd_program /usr/lib/squid/security_file_certgen
sslcrtd_children 1
ssl_bump bump all
sslproxy_cert_error allow all
http_upgrade_request_protocols websocket allow all
auth_param basic program /usr/lib/squid/basic_ncsa_auth ${directory}/passwords
acl staff proxy_auth REQUIRED
acl https port 443
http_access deny !https
http_access allow staff
http_access deny all
hosts_file ${directory}/hosts
dns_nameservers ${switchAddress}
access_log stdio:${directory}/access.log
cache_log ${directory}/cache.log
cache deny all
cache_mem 0
max_filedescriptors 1024
pid_filename none
pinger_enable off
visible_hostname squid
shutdown_lifetime 0 seconds
`,
  )
  const prepare = `cd ${directory}
    echo "shop:$(openssl passwd -apr1 '${proxyPassword}')" >passwords
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=firewall -keyout ca.key -out ca.pem 2>&1
    cat ca.key >>ca.pem`
  const prepared = await lab.runOnSwitch(['sh', '-ec', prepare])
  if (prepared.code !== 0) throw new Error(prepared.stdout + prepared.stderr)
  // Squid keeps segments in /dev/shm, which a killed process would leave behind.
  const run = `mount -t tmpfs tmpfs /dev/shm; exec /usr/sbin/squid -N -d1 -f ${directory}/squid.conf`
  const squid = lab.startOnSwitch('squid', ['unshare', '--mount', 'sh', '-ec', run])
  await waitFor({ what: 'Squid', timeoutMs: 60_000, describe: () => squid.log() }, () =>
    squid.log().includes('Accepting SSL bumped'),
  )
  return squid
}

/** Lets a host resolve `nodeDomain` until its next boot. */
export function resolveDomain(host: Host, to = host.lab.host(0)): void {
  appendFileSync(join(host.directory, 'hosts'), `${to.address} ${nodeDomain}\n`)
}

/** Drops all traffic of a host, except its TCP connections to this port. */
export async function allowOnly(host: Host, port: number): Promise<void> {
  const rules = `table inet shop {
    chain in { type filter hook input priority -10; iifname eth0 tcp sport ${port} accept; iifname eth0 drop; }
    chain out { type filter hook output priority -10; oifname eth0 tcp dport ${port} accept; oifname eth0 drop; }
  }`
  await installMissing(() => undefined, [{ program: 'nft', debianPackage: 'nftables' }])
  const { code, stderr } = await host.run(['nft', rules.replace(/}\n/g, '};\n')])
  if (code !== 0) throw new Error(stderr)
}
