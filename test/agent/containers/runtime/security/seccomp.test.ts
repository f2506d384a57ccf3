// Runs seccomp filters in a small BPF interpreter that behaves like the kernel.

import t from 'tap'
import { syscallNumbers } from '../../../../../agent/containers/runtime/launcher/syscalls.ts'
import { capabilitiesOf } from '../../../../../agent/containers/runtime/security/capabilities.ts'
import {
  defaultFilter,
  profileFilter,
} from '../../../../../agent/containers/runtime/security/seccomp.ts'

const numbers = syscallNumbers('x64')
const allow = 'allow'

/** Returns the filter's verdict for a system call. */
function verdict(
  filter: Buffer,
  name: string | number,
  args: readonly bigint[] = [],
  arch = 0xc000_003e,
): string {
  const number = typeof name === 'number' ? name : (numbers.get(name) ?? -1)
  const data = Buffer.alloc(64)
  data.writeUInt32LE(number, 0)
  data.writeUInt32LE(arch, 4)
  args.forEach((value, index) => {
    data.writeBigUInt64LE(value, 16 + index * 8)
  })
  let a = 0
  for (let at = 0; ; at++) {
    const [code, yes, no, k] = [
      filter.readUInt16LE(at * 8),
      filter.readUInt8(at * 8 + 2),
      filter.readUInt8(at * 8 + 3),
      filter.readUInt32LE(at * 8 + 4),
    ]
    if (code === 0x20) a = data.readUInt32LE(k)
    else if (code === 0x54) a = (a & k) >>> 0
    else if (code === 0x05) at += k
    else if (code === 0x15) at += a === k ? yes : no
    else if (code === 0x25) at += a > k ? yes : no
    else if (code === 0x35) at += a >= k ? yes : no
    else if (code === 0x06) return k === 0x7fff_0000 ? allow : `errno ${k & 0xffff}`
    else throw new Error(`instruction ${code}`)
  }
}

const usual = defaultFilter({ processor: 'x64', capabilities: capabilitiesOf({}) })

t.test(
  'the default filter allows ordinary calls and denies calls that enable an escape',
  async (t) => {
    const rows: readonly (readonly [string | number, readonly bigint[], string])[] = [
      ...(['read', 'openat', 'execve', 'futex', 'epoll_wait', 'chroot', 'ptrace'] as const).map(
        (name) => [name, [], allow] as const,
      ),
      ...(
        ['mount', 'unshare', 'setns', 'bpf', 'keyctl', 'init_module', 'io_uring_setup'] as const
      ).map((name) => [name, [], 'errno 1'] as const),
      ['clone', [0x11n], allow],
      ['clone', [0x1000_0011n], 'errno 1'],
      ['clone3', [], 'errno 38'],
      ['socket', [2n], allow],
      ['socket', [40n], 'errno 1'],
      ['personality', [8n], allow],
      ['personality', [0x1_0000_0000n], 'errno 1'],
      ['personality', [0x40000n], 'errno 1'],
      [0x4000_0001, [], 'errno 38'],
      ['socket', [16n], allow],
      ['socket', [38n], 'errno 1'],
      ['socket', [46n], 'errno 1'],
      ...(['statmount', 'setxattrat', 'uretprobe'] as const).map(
        (name) => [name, [], allow] as const,
      ),
      ['lsm_list_modules', [], 'errno 1'],
      [400, [], 'errno 1'],
      // A call from a newer kernel returns ENOSYS, so that libraries fall back to an older call.
      [600, [], 'errno 38'],
    ]
    for (const [name, args, want] of rows) t.equal(verdict(usual, name, args), want, String(name))
  },
)

t.test('32-bit programs get the same policy with their own call numbers', async (t) => {
  const [x86, arm] = [0x4000_0003, 0x4000_0028]
  const onPi = defaultFilter({ processor: 'arm64', capabilities: capabilitiesOf({}) })
  const rows = [
    // The calls are execve, mount, clock_gettime64, add_key, and a call from a newer kernel.
    ...[...[[usual, 11, allow, x86] as const, [usual, 21, 'errno 1', x86] as const]],
    ...[...[[usual, 403, allow, x86] as const, [usual, 286, 'errno 1', x86] as const]],
    [usual, 600, 'errno 38', x86] as const,
    // On arm, the calls are cacheflush and an unassigned number below it.
    ...[...[[onPi, 0xf0002, allow, arm] as const, [onPi, 0xf0000, 'errno 38', arm] as const]],
    [onPi, 1, 'errno 38', x86] as const,
  ]
  for (const [filter, number, want, processor] of rows) {
    t.equal(verdict(filter, number, [], processor), want, `${number} of ${processor}`)
  }
})

t.test('a capability allows the calls that need it', async (t) => {
  const capabilities = capabilitiesOf({
    add: ['SYS_ADMIN'],
    drop: ['chroot', 'CAP_SYS_CHROOT'].slice(1),
  })
  const filter = defaultFilter({ processor: 'x64', capabilities })
  t.equal(verdict(filter, 'mount'), allow)
  t.equal(verdict(filter, 'clone3'), allow)
  t.equal(verdict(filter, 'clone', [0x1000_0011n]), allow)
  t.equal(verdict(filter, 'chroot'), 'errno 1')
})

t.test("a profile in Docker's JSON format is compiled and validated", async (t) => {
  const options = { processor: 'x64', capabilities: capabilitiesOf({}) } as const
  const args = (op: string, value: number): object[] => [{ index: 1, op: `SCMP_CMP_${op}`, value }]
  const profile = {
    defaultAction: 'SCMP_ACT_ALLOW',
    syscalls: [
      { names: ['mkdir', 'none-such'], action: 'SCMP_ACT_ERRNO', errnoRet: 5 },
      { name: 'chmod', action: 'SCMP_ACT_ERRNO', args: args('GT', 5) },
      { names: ['fchmod'], action: 'SCMP_ACT_ERRNO', args: args('LE', 5) },
      { names: ['kill'], action: 'SCMP_ACT_ERRNO', excludes: { caps: ['CAP_KILL'] } },
      { names: ['chown'], action: 'SCMP_ACT_ERRNO', includes: { caps: ['CAP_SYS_ADMIN'] } },
      { names: ['getpid'], action: 'SCMP_ACT_ERRNO', includes: { arches: ['amd64'] } },
    ],
  }
  const filter = profileFilter(JSON.stringify(profile), options)
  t.equal(verdict(filter, 'mkdir'), 'errno 5')
  t.same(
    [4n, 5n, 6n, 2n ** 40n].map((mode) => verdict(filter, 'chmod', [0n, mode])),
    [...[allow, allow], ...['errno 1', 'errno 1']],
  )
  t.same(
    [4n, 5n, 6n, 2n ** 40n].map((mode) => verdict(filter, 'fchmod', [0n, mode])),
    [...['errno 1', 'errno 1'], ...[allow, allow]],
  )
  t.same(
    ['kill', 'chown', 'getpid'].map((name) => verdict(filter, name)),
    [allow, allow, 'errno 1'],
  )
  const strict = JSON.stringify({
    defaultAction: 'SCMP_ACT_ERRNO',
    syscalls: [{ names: ['read', 'mseal'], action: 'SCMP_ACT_ALLOW' }],
  })
  t.same(
    ['read', 'write', 463].map((call) => verdict(profileFilter(strict, options), call)),
    [allow, 'errno 1', 'errno 38'],
  )
  for (const [text, message] of [
    ['{', /seccomp profile/],
    ['{"defaultAction":"X"}', /action "X"/],
    ['{"defaultAction":"constructor"}', /action "constructor"/],
    ['{"defaultAction":{"toString":1}}', /action \{/],
    [
      '{"syscalls":[{"action":"SCMP_ACT_ALLOW","args":[{"index":0,"op":"EQ","value":0.5}]}]}',
      /args \{/,
    ],
    ['{"defaultAction":"SCMP_ACT_ALLOW","syscalls":4}', /4 is not a list/],
  ] as const) {
    t.throws(() => profileFilter(text, options), { code: 'invalid-argument', message })
  }
})

t.test('a custom allow list applies to the 32-bit architecture that it names', async (t) => {
  const verdictsOf = (more: object): readonly unknown[] => {
    const syscalls = [{ names: ['execve'], action: 'SCMP_ACT_ALLOW' }]
    const json = JSON.stringify({ defaultAction: 'SCMP_ACT_ERRNO', syscalls, ...more })
    const filter = profileFilter(json, { processor: 'x64', capabilities: capabilitiesOf({}) })
    // These are execve and unlink on x86.
    return [11, 10].map((number) => verdict(filter, number, [], 0x4000_0003))
  }
  const architectures = ['SCMP_ARCH_X86']
  t.same(verdictsOf({ architectures }), [allow, 'errno 1'])
  t.same(verdictsOf({ archMap: [{ subArchitectures: architectures }] }), [allow, 'errno 1'])
  t.same(verdictsOf({}), ['errno 38', 'errno 38'])
  t.same(verdictsOf({ architectures, defaultAction: 'SCMP_ACT_ALLOW' }), ['errno 38', 'errno 38'])
})
