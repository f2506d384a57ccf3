// Describes the components of a release in the format CycloneDX 1.6 (https://cyclonedx.org/docs/1.6/json/).

import type { Stamp } from '../../agent/upgrade/files/stamp.ts'
import type { DebianPackage } from './archive.ts'
import { lockedPackage } from './node-binary.ts'
import { nodeLibraries } from './node-libraries.ts'

export interface Materials {
  readonly stamp: Stamp
  /** The names of the bundled npm packages. */
  readonly packages: readonly string[]
  /** The packages whose libraries only the archives contain. */
  readonly libraries: readonly DebianPackage[]
}

interface Component {
  readonly 'bom-ref': string
  readonly [field: string]: unknown
}

/** The document has no serial number and the time of the commit, so that two builds give the same text. */
export function billOfMaterials({ stamp, packages, libraries }: Materials): string {
  const { version, commit, commitSeconds } = stamp
  const inNode = nodeLibraries().map(({ name, version, license }) => ({
    'bom-ref': `node/${name}`,
    type: 'library',
    name,
    version,
    licenses: [{ expression: license }],
  }))
  const node = {
    'bom-ref': 'node',
    type: 'platform',
    name: 'node',
    version: process.versions.node,
    licenses: [{ expression: 'MIT' }],
    purl: `pkg:generic/node@${process.versions.node}`,
    cpe: `cpe:2.3:a:nodejs:node.js:${process.versions.node}:*:*:*:*:*:*:*`,
  }
  const direct = [node, ...packages.map(npmComponent), ...libraries.map(debianComponent)]
  const refsOf = (components: readonly Component[]) => components.map((each) => each['bom-ref'])
  const document = {
    bomFormat: 'CycloneDX',
    specVersion: '1.6',
    version: 1,
    metadata: {
      timestamp: new Date(commitSeconds * 1_000).toISOString(),
      component: {
        'bom-ref': 'skep',
        type: 'application',
        name: 'skep',
        version,
        licenses: [{ expression: 'Apache-2.0' }],
        properties: [{ name: 'skep:commit', value: commit }],
      },
    },
    components: [...direct, ...inNode],
    dependencies: [
      { ref: 'skep', dependsOn: refsOf(direct) },
      { ref: 'node', dependsOn: refsOf(inNode) },
    ],
  }
  return `${JSON.stringify(document, undefined, 2)}\n`
}

function npmComponent(name: string): Component {
  const { version, integrity, license } = lockedPackage(name)
  const purl = `pkg:npm/${name.replace('@', '%40')}@${version}`
  const content = Buffer.from(integrity.replace(/^sha512-/, ''), 'base64').toString('hex')
  return {
    'bom-ref': purl,
    type: 'library',
    name,
    version,
    ...(license !== undefined && { licenses: [{ expression: license }] }),
    purl,
    hashes: [{ alg: 'SHA-512', content }],
  }
}

function debianComponent({ name, version, architecture, distribution }: DebianPackage): Component {
  const purl = `pkg:deb/${distribution}/${name}@${encodeURIComponent(version)}?arch=${architecture}`
  const description = 'Only the archive (.tar.gz) contains libraries of this package.'
  return { 'bom-ref': purl, type: 'library', name, version, description, scope: 'optional', purl }
}
