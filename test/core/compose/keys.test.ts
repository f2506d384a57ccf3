// Checks that the code recognizes every key of the Compose Specification, and that docs/compose.md
// describes each key correctly.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { composeKeys } from '../../../core/compose/format.ts'
import { ignoredOptions } from '../../../core/compose/ignored.ts'
import { readComposeFile } from '../../../core/compose/read.ts'

/** The keys in schema/compose-spec.json and 05-services.md, at compose-spec commit 170098b. */
const specification: Readonly<Record<keyof typeof composeKeys, string>> = {
  top: 'version name include services models networks volumes secrets configs',
  services:
    'develop deploy annotations attach build blkio_config cap_add cap_drop cgroup cgroup_parent command configs container_name cpu_count cpu_percent cpu_shares cpu_quota cpu_period cpu_rt_period cpu_rt_runtime cpus cpuset credential_spec depends_on device_cgroup_rules devices dns dns_opt dns_search domainname entrypoint env_file label_file environment expose extends provider external_links extra_hosts gpus group_add healthcheck hostname image init ipc isolation labels links logging mac_address mem_limit mem_reservation mem_swappiness memswap_limit network_mode models networks oom_kill_disable oom_score_adj pid pids_limit platform ports post_start pre_start pre_stop privileged profiles pull_policy pull_refresh_after read_only restart runtime scale security_opt shm_size secrets sysctls stdin_open stop_grace_period stop_signal storage_opt tmpfs tty ulimits use_api_socket user uts userns_mode volumes volumes_from working_dir',
  deploy:
    'mode endpoint_mode replicas labels rollback_config update_config resources restart_policy placement',
  networks:
    'name driver driver_opts ipam external internal enable_ipv4 enable_ipv6 attachable labels',
  volumes: 'name driver driver_opts external labels',
  files: 'name content environment file external labels driver driver_opts template_driver',
}

const sections: Readonly<Record<string, keyof typeof composeKeys>> = {
  'Top-level keys': 'top',
  'Service keys': 'services',
  'Deploy keys': 'deploy',
  'Network keys': 'networks',
  'Volume keys': 'volumes',
  'Secret and config keys': 'files',
}

/** Parses docs/compose.md, and returns the description of each key by section. */
function readPage(): ReadonlyMap<string, ReadonlyMap<string, string>> {
  const page = readFileSync(join(import.meta.dirname, '../../../docs/compose.md'), 'utf8')
  const tables = new Map<string, Map<string, string>>()
  for (const part of page.split('\n## ').slice(1)) {
    const section = sections[part.slice(0, part.indexOf('\n'))]
    if (section === undefined) continue
    const rows = [...part.matchAll(/^\| (`[^|]*`) \| (.*) \|$/gm)]
    const entries = rows.flatMap(([, keys = '', what = '']) =>
      [...keys.matchAll(/`([\w-]+)`/g)].map(([, key = '']) => [key, what] as const),
    )
    tables.set(section, new Map(entries))
  }
  return tables
}

const page = readPage()
for (const [section, known] of Object.entries(composeKeys)) {
  t.test(`${section}: the specification, the code and the page have the same keys`, async (t) => {
    const listed = page.get(section)?.keys() ?? []
    t.strictSame([...listed].toSorted(), [...known].toSorted())
    const words = specification[section as keyof typeof composeKeys].split(' ')
    t.strictSame(
      words.filter((key) => !(known as readonly string[]).includes(key)),
      [],
    )
  })
}

/** Valid sample values for the keys that do not accept an arbitrary string. */
const values: Readonly<Record<string, unknown>> = {
  attach: false,
  expose: ['80'],
  links: ['db'],
  external_links: ['db'],
  cpu_period: 100_000,
  depends_on: ['db'],
}

t.test('the keys that the page lists as ignored or rejected behave that way', async (t) => {
  for (const [key, what] of page.get('services') ?? []) {
    const document = { services: { web: { image: 'a', [key]: values[key] ?? 'x' } } }
    const { file, problems } = readComposeFile(document, {})
    const isRefused = problems.some(({ message }) => message.includes(`${key} is not supported`))
    t.equal(isRefused, what.startsWith('Rejected'), `${key}: ${what}`)
    if (what.startsWith('Ignored')) {
      t.match(ignoredOptions(file), key, `${key}: ${what}`)
    }
  }
})
