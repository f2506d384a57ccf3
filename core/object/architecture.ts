// Lists the names of processor architectures, and the images that each architecture can run. Nodes
// report the kernel's names, whereas images use those of the Go language.

import { lookUp } from '../base/look-up.ts'
import type { Placement } from './service.ts'

export interface Architecture {
  readonly architecture: string
  /** An empty variant stands for the architecture's default variant. */
  readonly variant: string
}

const otherNames: Readonly<Record<string, string>> = {
  x86_64: 'amd64',
  'x86-64': 'amd64',
  i386: '386',
  i686: '386',
  aarch64: 'arm64',
  armhf: 'arm/v7',
  armel: 'arm/v6',
  armv7l: 'arm/v7',
  armv6l: 'arm/v6',
  armv5l: 'arm/v5',
}

/** Each architecture also runs the later ones in its row, which are in containerd's order of preference. */
const families: readonly (readonly Architecture[])[] = [
  ['amd64/v1', '386'],
  ['arm64/v8', 'arm/v8', 'arm/v7', 'arm/v6', 'arm/v5'],
].map((names) => names.map(parseArchitecture))

const defaultVariants: Readonly<Record<string, string>> = { amd64: 'v1', arm64: 'v8', arm: 'v7' }

/** Converts a name such as "x86_64", "armhf" or "arm/v6" to the names that images use. */
export function parseArchitecture(name: string): Architecture {
  const [architecture = '', variant = ''] = (lookUp(otherNames, name.toLowerCase()) ?? name).split(
    '/',
  )
  return { architecture, variant }
}

export function isSameArchitecture(one: Architecture, other: Architecture): boolean {
  const usual = lookUp(defaultVariants, one.architecture) ?? ''
  return (
    one.architecture === other.architecture && (one.variant || usual) === (other.variant || usual)
  )
}

/** Returns the architectures whose images a processor can run, starting with the best one. */
export function runnableOn(processor: Architecture): readonly Architecture[] {
  for (const family of families) {
    const at = family.findIndex((each) => isSameArchitecture(each, processor))
    if (at >= 0) return family.slice(at)
  }
  return [processor]
}

/** `any` means that an entry has no architecture, which is also how clients record 32-bit ARM. */
export type PlatformMatch =
  | { readonly type: 'native' | 'any' | 'none' }
  | { readonly type: '32-bit'; readonly image: Architecture }

/** Compares the platforms of a service with the architecture of a node. */
export function matchPlatforms(
  placement: Placement | undefined,
  { architecture, os = 'linux' }: { readonly architecture: string; readonly os?: string },
): PlatformMatch {
  const platforms = placement?.platforms ?? []
  if (platforms.length === 0) return { type: 'native' }
  const own = parseArchitecture(architecture)
  const offered = platforms
    .filter((each) => !each.os || each.os === os)
    .map((each) => parseArchitecture(each.architecture ?? ''))
  if (offered.some((each) => each.architecture === own.architecture)) return { type: 'native' }
  if (offered.some((each) => each.architecture === '')) return { type: 'any' }
  const image = runnableOn(own).find((one) => offered.some((each) => isSameArchitecture(one, each)))
  return image === undefined ? { type: 'none' } : { type: '32-bit', image }
}
