// Tests typical user-written firewalls, each created with the real nft or iptables in its own
// network namespace. The tests check which ports are reported as closed, and in which chains
// container traffic is allowed.

import { execFileSync } from 'node:child_process'
import t from 'tap'
import { watchFirewall } from '../../../agent/daemon/firewall-watch.ts'
import { acceptForwarded, closedPorts } from '../../../agent/firewall/other-firewalls.ts'
import { inNewNamespace } from '../../../net/linux/namespace.ts'

const shell = (line: string): string => execFileSync('sh', ['-ec', line], { encoding: 'utf8' })
const nft = (hook: string, rules: string): string =>
  `echo 'table inet filter { chain ${hook} { type filter hook ${hook} priority 0; ${rules}; }; }' | nft -f -`
const strict = (rules: string): string => nft('input', `policy drop; ${rules}`)
const iptables = (rule: string): string => `iptables -P INPUT DROP; iptables -A INPUT ${rule}`

/**
 * The ports to check. Small numbers are included because they also occur in the encoding of every
 * rule, as lengths and types.
 */
const asked = [8, 20, 22, 36, 44, 80, 443, 7_999, 8_000, 8_080, 8_100, 8_101, 65_535]

const inputs: readonly (readonly [string, readonly number[]])[] = [
  [nft('input', 'tcp dport 23 drop'), asked],
  [strict('ct state established accept; tcp dport 22 accept'), [22]],
  [strict('tcp dport { 22, 80, 443 } accept'), [22, 80, 443]],
  [strict('udp dport 8000-8100 accept'), [8_000, 8_080, 8_100]],
  [strict('th dport { 22, 8000-8100, 60000-65535 } accept'), [22, 8_000, 8_080, 8_100, 65_535]],
  [strict('tcp dport > 8100 accept'), [8_101, 65_535]],
  [strict('tcp sport 80 accept; tcp dport 443 drop'), []],
  [nft('input', 'tcp dport 22 accept; counter log reject'), [22]],
  [iptables('-p tcp --dport 22 -j ACCEPT'), [22]],
  [iptables('-p udp --dport 8000:8080 -j ACCEPT'), [8_000, 8_080]],
  [
    iptables('-p tcp -m multiport --dports 80,8000:8100,443 -j ACCEPT'),
    [80, 443, 8_000, 8_080, 8_100],
  ],
  [iptables('-p tcp --dport 80 -j REJECT'), []],
  ['iptables -A INPUT -p tcp --dport 22 -j ACCEPT; iptables -A INPUT -j REJECT', [22]],
]

t.test('every port is reported as closed unless a rule accepts it', async (t) => {
  for (const [rules, open] of inputs) {
    inNewNamespace(() => {
      shell(rules)
      t.strictSame(
        asked.filter((port) => closedPorts([port]).length === 0),
        open,
        rules,
      )
    })
  }
})

const forwards: readonly (readonly [string, boolean])[] = [
  [nft('forward', 'policy drop'), true],
  [nft('forward', 'ct state established accept; counter drop'), true],
  ['iptables -A FORWARD -j REJECT --reject-with icmp-host-prohibited', true],
  ['iptables -A FORWARD -m comment --comment rest -j DROP', true],
  [nft('forward', 'tcp dport 25 reject'), false],
]

t.test('container traffic is allowed in each chain that rejects traffic by default', async (t) => {
  for (const [rules, isStrict] of forwards) {
    inNewNamespace(() => {
      const before = shell(`${rules}; nft list ruleset 2>&1`)
      acceptForwarded(['skep0'])
      t.equal(
        /policy \w+;\s+.ifname "skep0" accept/.test(shell('nft list ruleset 2>&1')),
        isStrict,
        rules,
      )
      acceptForwarded([])
      t.equal(shell('nft list ruleset 2>&1'), before, 'the ruleset is restored')
    })
  }
})

t.test('the rules are removed from a chain that no longer rejects traffic', async (t) => {
  inNewNamespace(() => {
    shell('iptables -P FORWARD DROP')
    acceptForwarded(['skep0'])
    t.match(shell('iptables -P FORWARD ACCEPT; iptables -S'), /skep0/)
    acceptForwarded([])
    t.notMatch(shell('iptables -S'), /skep0/)
  })
})

t.test(
  'a policy of iptables-legacy that drops packets is reported until its remedy has run',
  async (t) => {
    inNewNamespace(() => {
      const find = watchFirewall(
        () => [],
        () => 0,
      )
      const setPolicy = (policy: string): string =>
        shell(
          `printf '*filter\\n:FORWARD ${policy}\\nCOMMIT\\n' | iptables-legacy-restore --counters`,
        )
      shell('ip link add skep0 type bridge; echo 1 >/proc/sys/net/ipv4/ip_forward')
      for (const policy of ['ACCEPT [3:180]', 'DROP [0:0]']) {
        setPolicy(policy)
        t.same(find(true), [], policy)
      }
      setPolicy('DROP [3:180]')
      const [finding] = find(true)
      t.match(finding?.text, 'iptables-legacy')
      shell(finding?.remedy.split('"')[1] ?? '')
      t.same(find(true), [])
    })
  },
)
