maxVoters: 1
relay:
  enabled: false
