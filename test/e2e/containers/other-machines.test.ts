// Tests the agent on machines that have files in /sys that the test machine lacks. Each test runs
// in its own mount namespace, in which fake files are mounted over the real files.

import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'

const root = join(import.meta.dirname, '../../..')

/**
 * Runs the shell commands and then the program in a new mount namespace. `before` is an optional
 * command that wraps the program.
 */
function runThere(how: {
  readonly shell: string
  readonly before?: string
  readonly program: string
}): { readonly stdout: string; readonly stderr: string } {
  const node = [process.execPath, '--disable-warning=ExperimentalWarning', '--input-type=module']
  const shell = ['sh', '-euc', `${how.shell}\nexec ${how.before ?? ''} "$@"`, 'sh']
  const words = ['--mount', ...shell, ...node, '--eval', how.program]
  const ended = spawnSync('unshare', words, { cwd: root, encoding: 'utf8', timeout: 150_000 })
  if (ended.status !== 0) throw new Error(`it ended with ${ended.status}: ${ended.stderr}`)
  return ended
}

t.test(
  "with SELinux, secrets are stored on a tmpfs that Docker's containers may read",
  async (t) => {
    const directory = mkdtempSync(join(tmpdir(), 'skep-label-'))
    t.teardown(() => rmSync(directory, { recursive: true }))
    const mountsWith = (shell: string): readonly string[] =>
      runThere({
        shell: `mount -t tmpfs none /sys/fs; ${shell}`,
        before: 'strace -qq -s 200 -e trace=mount -e signal=none',
        program: `
        import { mountMemory } from './agent/base/memory-directory.ts'
        mountMemory(${JSON.stringify(directory)})`,
      })
        .stderr.trim()
        .split('\n')
    const mounts = mountsWith('mkdir /sys/fs/selinux; echo 1 >/sys/fs/selinux/enforce')
    // This is the SELinux type that moby gives its secrets (daemon/container_operations_unix.go),
    // without the container's categories.
    t.match(mounts[0], 'context=\\"system_u:object_r:container_file_t:s0\\"')
    t.match(
      mounts.at(-1),
      / = 0$/,
      'the mount is retried without the label if the kernel rejects it',
    )
    t.notMatch(mountsWith(':').join(), 'context=')
  },
)

t.test('a container cannot see the thermal throttling data of the processors', async (t) => {
  const directory = '/sys/devices/system/cpu'
  const { stdout } = runThere({
    shell: `mount -t tmpfs none ${directory}; cd ${directory}
      mkdir -p cpu0/thermal_throttle cpu0/topology cpu11/thermal_throttle
      touch cpu0/thermal_throttle/count cpu0/topology/core_id cpu11/thermal_throttle/count; cd - >/dev/null`,
    // The container's own /sys comes from the kernel and lacks the fake files, so they are
    // bind-mounted into it.
    program: `
      import { enterNewNetworkNamespace, openTestRuntime, runToEnd, script } from './test/support/runtime.ts'
      enterNewNetworkNamespace()
      const host = openTestRuntime()
      const mounts = [{ type: 'bind', source: '${directory}', target: '${directory}' }]
      try {
        const task = script('cd ${directory}; echo */*/*', { mounts })
        console.log((await runToEnd(host.executor, task)).output.trim())
      } finally {
        await host.close()
      }`,
  })
  t.equal(stdout, 'cpu0/topology/core_id\n')
})
