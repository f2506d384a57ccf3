// A node description for tests that open a session but do not depend on its contents.

export const description = {
  hostname: 'w',
  platform: { architecture: 'x86_64', os: 'linux' },
  resources: { nanoCpus: 1e9, memoryBytes: 1e9, generic: [] },
  engine: { version: '20.10', labels: {}, plugins: [] },
  runtime: 'docker',
  agentVersion: 'test',
} as const
