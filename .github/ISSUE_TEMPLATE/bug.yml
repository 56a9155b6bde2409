name: Bug
description: Graven does something wrong, or differs from etcd.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Do not report a vulnerability here; see docs/SECURITY.md. Remove passwords, tokens and keys from what you paste.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: If etcd behaves differently, name its version.
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: How can it be reproduced?
      description: The flags of the members, the client, and the commands.
    validations:
      required: true
  - type: textarea
    id: versions
    attributes:
      label: Versions
      description: The output of `graven --version` and `uname -srm`, and the file system of the data directory.
    validations:
      required: true
  - type: textarea
    id: logs
    attributes:
      label: The member's log, and the output of `gravenctl doctor`
      render: text
