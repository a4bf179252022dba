# Installs Mesh on the group `mesh`, whose machines then form one cluster. See README.md.
- name: Run a Mesh cluster
  hosts: mesh
  become: true
  gather_facts: false
  vars:
    mesh_config:
      joinToken: "{{ lookup('ansible.builtin.file', mesh_token_file) }}"
      joinAddresses: "{{ groups.mesh[:3] | map('extract', hostvars, 'ansible_host') | list }}"

  tasks:
    - name: Create the configuration directory
      ansible.builtin.file:
        path: /etc/mesh
        state: directory
        mode: "0755"

    - name: Write the configuration
      ansible.builtin.copy:
        dest: /etc/mesh/config.yaml
        content: "{{ mesh_config | to_nice_yaml }}"
        mode: "0600"
      # The difference would show the token.
      diff: false

    - name: Download the installer
      ansible.builtin.get_url:
        url: "{{ mesh_release }}/install.sh"
        dest: /root/install-mesh.sh
        mode: "0700"

    - name: Install Mesh
      ansible.builtin.command:
        argv: [/root/install-mesh.sh, --from, "{{ mesh_release }}"]
        creates: /usr/bin/mesh

    - name: Start the node
      ansible.builtin.systemd:
        name: "{{ item }}"
        enabled: true
        state: started
      loop: [containerd, mesh]

    - name: Wait until the node is ready
      ansible.builtin.command: mesh status --wait 300
      changed_when: false
